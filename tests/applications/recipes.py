"""The settings of "Connect an application" and "Secure a cluster", taken from those pages."""

import re
from pathlib import Path

GUIDES = Path(__file__).parents[2] / "docs/how-to"
GUIDE = (GUIDES / "connect-an-application.md").read_text("utf-8")
SECURITY_GUIDE = (GUIDES / "secure-a-cluster.md").read_text("utf-8")
USER, *USER_RULES = re.search(r"> ACL SETUSER (.*)", SECURITY_GUIDE)[1].split()
(USER_PASSWORD,) = [rule[1:] for rule in USER_RULES if rule.startswith(">")]
PLAIN, SENTINEL, *_ = re.findall(r"(?s)```python\n(.*?)print", GUIDE)
HAPROXY = re.search(r"(?s)```text\n(.*?)```", GUIDE)[1]
IOREDIS = re.search(r"ioredis, BullMQ \| `(.*?)`", GUIDE)[1]

_names = {}
exec(PLAIN, _names)
OPTIONS = _names["options"]
CELERY_OPTIONS = eval(re.search(r"`broker_transport_options=(.*?)`", GUIDE)[1], _names)


def _cells(text, application):
    """Return the further cells of the table's row whose first cell names the application."""
    return re.search(rf"(?m)^\|[^|\n]*{application}[^|\n]*\| (.*) \|$", text)[1].split(" | ")


def further_rules(application):
    cell = _cells(SECURITY_GUIDE, application)[1]
    return [] if cell.startswith("none") else cell.strip("`").split()


def prefix_setting(application):
    return _cells(SECURITY_GUIDE, application)[0].split("`")[1]


def tls_settings(application, port=""):
    """Return the pieces of code with which the application connects to a deployed node."""
    (cell,) = _cells(GUIDE.partition("## 4. Deploy it")[2], application)
    cell = cell.replace("PASSWORD", USER_PASSWORD).replace("HOST:PORT", f"127.0.0.1:{port}")
    return cell.split("`")[1::2]


def to_dict(items):
    return eval(f"{{{items}}}")


def login_options(application):
    return {"password": USER_PASSWORD, **to_dict(*tls_settings(application))}


def connect_through_sentinel():
    """Return the guide's Sentinel client, for the nodes 10.0.0.1 to 10.0.0.3."""
    names = {**_names}
    exec(re.sub(r'"127.0.0.1", 700(\d)', r'"10.0.0.\1", 5379', SENTINEL), names)
    return names["client"]


def connect_through_sentinel_with_tls(ports):
    """Return the same client for the restricted user of a deployment on this machine."""
    login = login_options("redis-py")
    names = {**_names, "options": OPTIONS | login, "login": login}
    code = re.sub(r"700(\d)", lambda match: str(ports[int(match[1]) - 1]), SENTINEL)
    code = code.replace("ManagedConnection", "ManagedSSLConnection")
    exec(re.sub(r'"password": ".*"', "**login", code), names)
    return names["client"]
