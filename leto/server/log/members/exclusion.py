"""The durable notice that a forced recovery has excluded this node.

The excluded nodes are a majority of the old configuration. If they forgot the notice, a supervisor
could restart them while the survivors are unreachable, and they would serve the old data. An
ordinary removal needs no such record, because a majority has committed it.

    exclusion    <node id in hex> <the name of the node that sent the notice>

Invariants:
    1. While the file names this node's id, the node neither requests nor grants votes.
    2. The file is deleted only when the node has a leader again, or by `leto readmit`.
"""

from collections.abc import Callable
from typing import Final

from leto.raft.messages import Message, PreVote, PreVoteResponse, RequestVote, RequestVoteResponse
from leto.raft.status import Status
from leto.raft.types import NodeId
from leto.server.host.host import EXIT_NOT_A_MEMBER, Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.links import Links
from leto.server.log.repair.state import disk_operations_to_replace
from leto.wal import Delete, SyncDirectory

EXCLUSION_FILE: Final = "exclusion"

_STORE_TIMEOUT_US: Final = 5_000_000  # a full or hanging disk must not keep the node from exiting
_ELECTION_MESSAGES: Final = (PreVote, PreVoteResponse, RequestVote, RequestVoteResponse)


def parse_exclusion(content: bytes, node_id: NodeId) -> str:
    """Return who has reported the exclusion in this file; empty if it concerns another id."""
    hex_id, _, sender_name = content.strip().partition(b" ")
    return sender_name.decode(errors="replace") if hex_id == b"%016x" % node_id else ""


def describe_exclusion(identity: NodeIdentity) -> str:
    """Return why an excluded node does not serve, and the remedies."""
    return (
        f"a forced recovery has excluded {identity.settings.name}, and the cluster has continued"
        f" on {identity.excluded_by}. To rejoin, start this node with an empty data directory. If"
        " that cluster is lost for good, stop this node, and run leto readmit on its data directory"
    )


class Exclusion:
    """The owner of the file, and of `NodeIdentity.excluded_by` once the node has booted."""

    def __init__(self, host: Host, identity: NodeIdentity, status: Status, links: Links) -> None:
        self._host = host
        self._identity = identity
        self._links = links
        self._is_exiting = False
        if identity.excluded_by and status.configuration.voters == (identity.node_id,):
            host.stop(EXIT_NOT_A_MEMBER, describe_exclusion(identity))  # it needs no other vote

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message of the Raft core, unless that would break invariant 1."""
        if not (self._identity.excluded_by and isinstance(message, _ELECTION_MESSAGES)):
            self._links.send(to, message)

    def store(self, sender_name: str, exit_node: Callable[[], None]) -> None:
        """Close all links, store the notice, and then call `exit_node`."""
        self._identity.excluded_by, self._is_exiting = sender_name, True
        self._links.close("a forced recovery has excluded this node")
        content = b"%016x %b\n" % (self._identity.node_id, sender_name.encode())
        operations = disk_operations_to_replace(EXCLUSION_FILE, content)
        self._host.disk_queue.submit(operations, lambda _data: exit_node())
        self._host.timers.call_in(_STORE_TIMEOUT_US, exit_node)

    def on_leader_known(self) -> None:
        """End the exclusion, since a leader sends entries only to its members."""
        if self._identity.excluded_by and not self._is_exiting:
            self._identity.excluded_by = ""
            self._host.turn.log_info("a leader has admitted this node again")
            operations = (Delete(EXCLUSION_FILE), SyncDirectory())
            self._host.disk_queue.submit(operations, lambda _data: None)
