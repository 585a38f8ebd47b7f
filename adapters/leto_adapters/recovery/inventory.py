"""The nodes, logs and archived states that one shard still has, and their descriptions."""

from collections.abc import Iterable
from typing import Final

import attrs

from leto.kv.sharding.slots import format_slot_range
from leto.raft.types import EntryId
from leto_adapters.recovery.choices import ShardHistories
from leto_adapters.recovery.observations import (
    EVERY_SLOT,
    Merge,
    Node,
    NodeState,
    Observations,
    Request,
    RunningNode,
    Shard,
    StoredNode,
)
from leto_adapters.recovery.plan import (
    Place,
)
from leto_adapters.restoring.point_in_time import State

DEFAULT_DIRECTORY: Final = "/var/lib/leto"

_UNKNOWN_DIRECTORY: Final = "/path/to/its/directory"
NO_ENTRY: Final = EntryId(0, 0)
ANY_ENTRY: Final = EntryId(1 << 63, 1 << 63)


def place_of(node: Node, observations: Observations) -> Place:
    """Return where a node's data directory is."""
    local_directory = observations.local_directories.get(node.name)
    default_directory = _UNKNOWN_DIRECTORY if observations.is_embedded else DEFAULT_DIRECTORY
    return Place(
        name=node.name,
        address=node.address,
        directory=local_directory or node.directory or default_directory,
        is_local=local_directory is not None,
        is_embedded=observations.is_embedded,
    )


def describe_silence(node: Node, observations: Observations) -> str:
    """Say that a node does not answer, with the reason if its address is known."""
    text = observations.silent.get(node.address, " does not answer")
    return node.name + text.removeprefix(node.address)


def join_names(names: Iterable[str]) -> str:
    """Return a list of names as a phrase, such as `a1, a2 and a3`."""
    *others, last = sorted(names)
    return f"{', '.join(others)} and {last}" if others else last


@attrs.frozen
class Inventory:
    """The observations about one shard, limited to the history that `choices` has chosen."""

    _shard: Shard
    _observations: Observations
    _request: Request
    _histories: ShardHistories

    def find_own_state(self) -> State | None:
        """Return the shard's latest archived state. An ancestor's terms could not be compared."""
        state = self._histories.find_own_state()
        return state if state and state.source.cluster_id == self._shard.shard_id else None

    @property
    def past_directories(self) -> list[StoredNode]:
        """The intact directories of the present history, and of one from which it was restored."""
        present, observations = self._histories.present, self._observations
        if present is None:
            return []
        parent_ids = [each.parent_cluster_id for each in present.lineage[-1:] if not each.is_forced]
        stored = observations.stored_nodes_of(present.cluster_id)
        stored += [node for node in observations.stored if node.cluster_id in parent_ids]
        return [node for node in stored if not node.is_damaged]

    @property
    def survivors(self) -> list[RunningNode]:
        """The intact running members, with the most up-to-date log first."""
        ids = {node.node_id for node in self._shard.nodes if node.role}
        return [
            node
            for node in self._observations.intact_nodes_of(self._shard.shard_id)
            # The newest log may end with its own node's removal, which need not be committed.
            if node.node_id in ids or node.last_id == self._shard.known_up_to
        ]

    @property
    def silent_nodes(self) -> list[Node]:
        """The members that do not answer."""
        return [
            node
            for node in self._shard.nodes
            if node.role and self._observations.running_named(node.name) is None
        ]

    def find_log(self, node: Node) -> StoredNode | None:
        """Return a node's present log, if that has been read.

        Older logs may have the same name: a copy, or the files that an earlier recovery set aside.
        """
        for stored in self._observations.stored_nodes_of(self._shard.shard_id):
            has_same_id = node.node_id in {0, stored.node_id}
            is_current = stored.is_damaged or stored.last_id >= (node.last_id or NO_ENTRY)
            if stored.name == node.name and has_same_id and is_current:
                return stored
        return None

    @property
    def unread_nodes(self) -> list[Node]:
        """The nodes that have a log which a repair needs, and which has not been read yet."""
        return [
            node
            for node in self._shard.nodes
            if node.has_log
            and node.name not in self._request.unreadable_names
            and self.find_log(node) is None
            # A local directory is read as soon as its node has stopped.
            and not (node in self.silent_nodes and place_of(node, self._observations).is_local)
        ]

    @property
    def merge(self) -> Merge:
        stored = self._observations.stored_nodes_of(self._shard.shard_id)
        return self._observations.files.merge(stored)

    @property
    def best_repair_result(self) -> EntryId:
        """The last entry that a repair can keep at best."""
        if not self.unread_nodes:
            return self.merge.last_id
        stored = self._observations.stored_nodes_of(self._shard.shard_id)
        best_id = max(
            [
                *[node.last_id or ANY_ENTRY for node in self.unread_nodes],
                *[node.last_id for node in stored],
            ]
        )
        return min(best_id, self._shard.repair_limit or ANY_ENTRY)

    @property
    def startable_nodes(self) -> list[tuple[EntryId, Node]]:
        """The stopped members whose directories are intact, each with its last entry."""
        return [
            (log.last_id, node)
            for node in self.silent_nodes
            if (log := self.find_log(node))
            and not (log.is_damaged or log.is_set_aside or log.log.is_excluded)
        ]

    def describe_nodes(self) -> list[str]:
        """Return a line about each member of the shard."""
        lines: list[str] = []
        for node in self._shard.nodes:
            running, files = self._observations.running_named(node.name), self.find_log(node)
            if running is not None:
                last_id = None if running.state is NodeState.EMPTY else running.last_id
                end = f", with a log up to entry {last_id.index}" if last_id else ""
                lines.append(f"{node.name} is running and {running.state.value}{end}")
            elif files is not None:
                state = "damaged" if files.is_damaged else "intact"
                lines.append(
                    f"{node.name} does not answer; {files.path} is {state}, with a log up to entry"
                    f" {files.last_id.index}"
                )
            elif node.role:
                lines.append(describe_silence(node, self._observations))
        if (saved := self.find_own_state()) is not None:
            lines.append(f"{saved.source.location} has the log up to entry {saved.index}")
        if any(not node.address for node in self.silent_nodes):
            addresses = {node.address for node in self._shard.nodes}
            lines += [text for at, text in self._observations.silent.items() if at not in addresses]
        return lines

    def describe_silent_nodes(self) -> tuple[str, ...]:
        """Return a note about the members of which nothing is known, if there are any."""
        names = [
            node.name
            for node in self.silent_nodes
            if not (self.find_log(node) or self._observations.files_of(node.name))
            and node not in self.unread_nodes
        ]
        if not names:
            return ()
        return (
            (
                f"nothing is known about the data of {join_names(names)}. A node that does not answer"
                " may still be serving behind a network fault. Starting such a node, or passing the"
                " path of its data directory, may lose less than this plan"
            ),
        )

    def describe_missing_data(self) -> str:
        """Return what the operator must provide, because no data of the shard was found."""
        shard = self._shard
        reason = f" ({self.merge.error})" if self.merge.error else ""
        start_hint = f"start {join_names(shard.names)}, or " if self.silent_nodes else ""
        text = (
            f"no usable data of {shard.label} was found{reason}: {start_hint}pass the path of a data"
            " directory, an archive or a backup"
        )
        if shard.slots and shard.slots != EVERY_SLOT:
            text += (
                ". To continue without these keys, create the shard's first node with leto restore"
                f" --empty --slots {format_slot_range(shard.slots)}, and start it"
            )
        return text
