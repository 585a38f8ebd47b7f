"""Sentinels that watch a redis-server from which a cluster takes over.

Responsible for finding those that would promote a replica during the switch. While a server lets writers
wait, it also holds up what Sentinel sends: Sentinel publishes on the connection of its PINGs. After
`down-after-milliseconds` Sentinel believes that the server is dead, and promotes a replica. Applications then
write there, and the cluster never gets these writes.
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
from leto_adapters.commands.subcommand import Client, Credentials, Failed
from leto_adapters.importing.replies import as_bytes, as_map, as_tuple
from leto_adapters.importing.servers import Server

RECOMMENDED_DOWN_AFTER_MS: Final = 600_000
"""The `down-after-milliseconds` that operators are told to set."""

_HELLO_TIMEOUT_S: Final = 5.0  # each Sentinel says every two seconds where it is
_REQUEST_TIMEOUT_S: Final = 2.0
_MARGIN_S: Final = 10.0  # for the last writes, and for Sentinel to hear the server again
_CHANNEL: Final = "__sentinel__:hello"
_SENTINEL_CLIENT_PATTERN: Final = re.compile(
    rb"\baddr=(\S+?):\d+ .*?\bname=sentinel-([0-9a-f]{8})-cmd "
)


@attrs.frozen
class Sentinel:
    """A Sentinel: where it is, and by which name it knows the server."""

    address: Address
    server_name: str

    @property
    def remedy(self) -> str:
        """The command that makes it wait longer."""
        where = f"-h {shlex.quote(self.address.host)} -p {self.address.port}"
        name = shlex.quote(self.server_name)
        return f"redis-cli {where} SENTINEL SET {name} down-after-milliseconds {RECOMMENDED_DOWN_AFTER_MS}"

    def fetch_down_after_s(self, access: Credentials) -> float:
        """For how many seconds it waits for a silent server; 0 if it does not say."""
        with (
            suppress(Failed, ValueError, KeyError),
            Client(self.address, access, _REQUEST_TIMEOUT_S) as client,
        ):
            told = client.execute_checked("SENTINEL", "MASTER", self.server_name)
            return int(as_bytes(as_map(told)[b"down-after-milliseconds"])) / 1000
        return 0


def find_sentinel_remedies(server: Server, paused_s: float) -> Sequence[str]:
    """What to tell Sentinels that would promote a replica if the server let its writers wait so long."""
    with server.connect() as client:
        clients = client.execute("CLIENT", "LIST")
    found = {
        run_id: host
        for host, run_id in _SENTINEL_CLIENT_PATTERN.findall(
            clients if isinstance(clients, bytes) else b""
        )
    }
    if not found:
        return []
    heard = _discover_sentinels(server, set(found))
    stranger = Credentials(tls=server.access.tls)
    remedies = [
        sentinel.remedy
        for sentinel in heard.values()
        if sentinel.fetch_down_after_s(stranger) < paused_s + _MARGIN_S
    ]
    for run_id in found.keys() - heard.keys():
        host = found[run_id].decode("utf-8", "replace")
        remedies.append(
            f"at the Sentinel on {host}: SENTINEL SET NAME down-after-milliseconds {RECOMMENDED_DOWN_AFTER_MS}"
        )
    return sorted(remedies)


def _discover_sentinels(server: Server, run_ids: set[bytes]) -> Mapping[bytes, Sentinel]:
    """Listen where Sentinels say who they are, until all have, or for a while."""
    heard: dict[bytes, Sentinel] = {}
    ends = time.monotonic() + _HELLO_TIMEOUT_S
    with suppress(Failed), server.connect() as client:
        if isinstance(client.execute("SUBSCRIBE", _CHANNEL), ErrorReply):
            return {}
        while heard.keys() != run_ids and (left_s := ends - time.monotonic()) > 0:
            client.socket.settimeout(left_s)
            (message,) = client.receive(1)
            sentinel = _parse_hello(message)
            if sentinel is not None and sentinel[0] in run_ids:
                heard[sentinel[0]] = sentinel[1]
    return heard


def _parse_hello(message: Reply) -> tuple[bytes, Sentinel] | None:
    """Read `host,port,run id,epoch,name of the server,...`."""
    words = as_bytes(as_tuple(message)[2]).split(b",")
    if len(words) < 5 or not words[1].isdigit():  # noqa: PLR2004 - up to the name
        return None
    host, name = (word.decode("utf-8", "replace") for word in (words[0], words[4]))
    return words[2][:8], Sentinel(Address(host, int(words[1])), name)
