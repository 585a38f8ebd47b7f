"""A client of the pod at the given address, which writes from the moment when the pod is ready.

It repeats a write only once, which a proxy may need when another shard's leader stops. So an outage
ends it with an error. After SIGTERM, it prints its longest wait.
"""

import signal
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

ADDRESS = sys.argv[1]


def is_ready():
    with suppress(OSError), closing(HTTPConnection(ADDRESS, 9379, timeout=5)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    return False


client = Redis(
    ADDRESS,
    5379,
    password=Path("/etc/leto/password").read_text("utf-8").strip(),
    ssl=True,
    ssl_ca_certs="/etc/leto/ca.crt",
    ssl_check_hostname=False,
    socket_timeout=None,
    retry=Retry(NoBackoff(), 1),
)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
while not is_ready():
    time.sleep(0.05)
print("ready", flush=True)  # noqa: T201
longest_s = 0
while signal.sigtimedwait([signal.SIGTERM], 0.2) is None:
    for key in ("{a}roll", "{b}roll"):  # one in each shard
        started_at = time.monotonic()
        client.incr(key)
        longest_s = max(longest_s, time.monotonic() - started_at)
print(longest_s)  # noqa: T201
