"""Detection of Redis Sentinels that would fail over during the switchover of a live import.

Pausing a server's writes also blocks Sentinel's PINGs, because Sentinel publishes on the same
connection. After `down-after-milliseconds`, Sentinel considers the server dead and promotes a
replica. Applications would then write to that replica, and the cluster would miss those writes.
"""

import re
import shlex
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import attrs

from leto.resp import ErrorReply, Reply
from leto.server.addresses import Address
from leto_adapters.cluster_client.connection import Client, Credentials
from leto_adapters.errors import Failed
from leto_adapters.importing.replies import as_bytes, as_map, as_tuple
from leto_adapters.importing.servers import Server

RECOMMENDED_DOWN_AFTER_MS: Final = 600_000
"""The `down-after-milliseconds` that the import recommends to operators."""

_HELLO_TIMEOUT_S: Final = 5.0  # each Sentinel publishes a hello every 2 s
_REQUEST_TIMEOUT_S: Final = 2.0
_MARGIN_S: Final = 10.0  # for the last writes, and for Sentinel's next successful PING
_CHANNEL: Final = "__sentinel__:hello"
_SENTINEL_CLIENT_PATTERN: Final = re.compile(
    rb"\baddr=(\S+?):\d+ .*?\bname=sentinel-([0-9a-f]{8})-cmd "
)


@attrs.frozen
class Sentinel:
    """A Sentinel's address, and the name under which it monitors the source server."""

    address: Address
    server_name: str

    def find_remedy(self, server: Server, down_after_min_s: float) -> str | None:
        """Return the command that raises its failure timeout, unless that is known to suffice."""
        reply: Reply = None
        with (
            suppress(Failed, ValueError, KeyError),
            Client(
                self.address, Credentials(tls=server.credentials.tls), _REQUEST_TIMEOUT_S
            ) as client,
        ):
            reply = client.execute("SENTINEL", "MASTER", self.server_name)
            if int(as_bytes(as_map(reply)[b"down-after-milliseconds"])) >= 1000 * down_after_min_s:
                return None
        flags = ["-h", self.address.host, "-p", str(self.address.port), *server.tls_flags]
        if isinstance(reply, ErrorReply) and reply.message.startswith("NOAUTH"):
            flags.append("--askpass")
        return (
            f"redis-cli {shlex.join(flags)} SENTINEL SET {shlex.quote(self.server_name)}"
            f" down-after-milliseconds {RECOMMENDED_DOWN_AFTER_MS}"
        )


def find_sentinel_remedies(server: Server, pause_s: float) -> Sequence[str]:
    """Return a reconfiguration command for each Sentinel that might fail over during the pause.

    The server's CLIENT LIST reveals its Sentinels. One whose timeout cannot be read counts as
    unsafe.
    """
    with server.connect() as client:
        clients = client.execute("CLIENT", "LIST")
    hosts_by_run_id = {
        run_id: host
        for host, run_id in _SENTINEL_CLIENT_PATTERN.findall(
            clients if isinstance(clients, bytes) else b""
        )
    }
    if not hosts_by_run_id:
        return []
    sentinels = _discover_sentinels(server, set(hosts_by_run_id))
    remedies = [
        remedy
        for sentinel in sentinels.values()
        if (remedy := sentinel.find_remedy(server, pause_s + _MARGIN_S))
    ]
    for run_id in hosts_by_run_id.keys() - sentinels.keys():
        host = hosts_by_run_id[run_id].decode("utf-8", "replace")
        remedies.append(
            f"at the Sentinel on {host}: SENTINEL SET NAME down-after-milliseconds {RECOMMENDED_DOWN_AFTER_MS}"
        )
    return sorted(remedies)


def _discover_sentinels(server: Server, run_ids: set[bytes]) -> Mapping[bytes, Sentinel]:
    """Collect Sentinels from their hello channel until all `run_ids` are seen or time runs out."""
    sentinels: dict[bytes, Sentinel] = {}
    deadline = time.monotonic() + _HELLO_TIMEOUT_S
    with suppress(Failed), server.connect() as client:
        if isinstance(client.execute("SUBSCRIBE", _CHANNEL), ErrorReply):
            return {}
        while sentinels.keys() != run_ids and (remaining_s := deadline - time.monotonic()) > 0:
            client.socket.settimeout(remaining_s)
            (message,) = client.receive(1)
            hello = _parse_hello(message)
            if hello is not None and hello[0] in run_ids:
                sentinels[hello[0]] = hello[1]
    return sentinels


def _parse_hello(message: Reply) -> tuple[bytes, Sentinel] | None:
    """Parse `host,port,run id,epoch,master name,...` into a short run id and a `Sentinel`."""
    fields = as_bytes(as_tuple(message)[2]).split(b",")
    if len(fields) < 5 or not fields[1].isdigit():  # noqa: PLR2004 - the name is field 5
        return None
    host, name = (field.decode("utf-8", "replace") for field in (fields[0], fields[4]))
    return fields[2][:8], Sentinel(Address(host, int(fields[1])), name)
