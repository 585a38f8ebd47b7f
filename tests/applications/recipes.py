"""The client settings of "Connect an application", taken from that page."""

import re
from pathlib import Path

GUIDE = (Path(__file__).parents[2] / "docs/how-to/connect-an-application.md").read_text("utf-8")
PLAIN, SENTINEL, *_ = re.findall(r"(?s)```python\n(.*?)print", GUIDE)
HAPROXY = re.search(r"(?s)```text\n(.*?)```", GUIDE)[1]
IOREDIS = re.search(r"ioredis, BullMQ \| `(.*?)`", GUIDE)[1]

_names = {}
exec(PLAIN, _names)
OPTIONS = _names["options"]
CELERY_OPTIONS = eval(re.search(r"`broker_transport_options=(.*?)`", GUIDE)[1], _names)


def connect_through_sentinel():
    """Return the guide's Sentinel client, for the nodes 10.0.0.1 to 10.0.0.3."""
    names = {**_names}
    exec(re.sub(r'"127.0.0.1", 700(\d)', r'"10.0.0.\1", 5379', SENTINEL), names)
    return names["client"]
