"""A recovery plan and its steps."""

from enum import IntEnum
from typing import ClassVar, TypeAlias

import attrs

from leto.archive.histories import History
from leto.lineage import HistoryEnds
from leto.server.addresses import parse_address
from leto_adapters.recovery.observations import Shard
from leto_adapters.restoring.point_in_time import State


class Phase(IntEnum):
    """The order of the steps of all shards. A step waits for all steps of earlier phases."""

    RESUME = 0
    FORCE = 1
    STOP = 2
    COPY = 3
    REBUILD = 4
    START = 5
    ELECT = 6
    CONNECT = 7
    STOP_OUTDATED = 8
    SET_ASIDE = 9
    REJOIN = 10
    CATCH_UP = 11


@attrs.frozen(kw_only=True)
class Place:
    """A node's data directory.

    Attributes:
        name: The node's name, or its address if only that is known.
        address: The node's client address, or empty if that is unknown.
        directory: The path on the node's host.
        is_local: Whether that is this host, so that `leto recover` can change the directory.
        is_embedded: Whether the node runs inside a program, which only the operator can name.
    """

    name: str
    address: str
    directory: str
    is_local: bool
    is_embedded: bool = False

    @property
    def host(self) -> str:
        """The node's host as scp expects it. Without an address, it is the node's name."""
        address = parse_address(self.address)
        host = address.host if address is not None and address.host else self.name
        return f"[{host}]" if ":" in host else host


@attrs.frozen
class ResumeSwap:
    """Finish moving the files in a local data directory, after an interruption."""

    phase: ClassVar = Phase.RESUME
    directory: str


@attrs.frozen
class Force:
    """Send RAFT RECOVER to a survivor."""

    phase: ClassVar = Phase.FORCE
    survivor: Place
    lost_names: tuple[str, ...]
    accepts_loss: bool  # a damaged node may have newer entries, which are of no use
    replaced: HistoryEnds


@attrs.frozen
class Stop:
    """Have the operator stop a node."""

    place: Place
    phase: Phase = Phase.STOP


@attrs.frozen
class Copy:
    """Have the operator copy a stopped node's data directory to the path `target` on this host."""

    phase: ClassVar = Phase.COPY
    place: Place
    target: str


@attrs.frozen(kw_only=True)
class RestoreOrder:
    """The state that a shard gets; with `slots`, the node waits until it has met the others."""

    command: ClassVar = "restore"
    state: State = attrs.field(eq=lambda state: (state.source.location, state.index))
    slots: range | None

    @property
    def paths(self) -> tuple[str, ...]:
        """The log and, if that lacks it, the backup from which the state is built."""
        location, base_path = self.state.source.location, self.state.base.path
        return (location,) if base_path.is_relative_to(location) else (location, str(base_path))


@attrs.frozen(kw_only=True)
class RepairOrder:
    """The data directories whose logs are merged for a shard."""

    command: ClassVar = "repair"
    paths: tuple[str, ...]


@attrs.frozen
class Rebuild:
    """Create the first node of a shard, as `leto restore` or `leto repair` does.

    Attributes:
        place: The node. Its old files are set aside.
        order: Its new data.
        replaced: The histories whose place the new one takes.
        own_folder: The path of the order's source on the node's host, if it is known to have one.
    """

    phase: ClassVar = Phase.REBUILD
    place: Place
    order: RestoreOrder | RepairOrder
    replaced: HistoryEnds
    own_folder: str = ""


@attrs.frozen
class Start:
    """Have the operator start a node. If `join_address` is set, the node joins as a new one."""

    place: Place
    phase: Phase = Phase.START
    join_address: str = ""


@attrs.frozen
class Connect:
    """Send RAFT MEET to a rebuilt shard, or RAFT SERVE if `other_address` is empty."""

    phase: ClassVar = Phase.CONNECT
    leader: Place
    other_address: str


@attrs.frozen
class SetAside:
    """Move the files of a node that is no longer a member into a subdirectory."""

    phase: ClassVar = Phase.SET_ASIDE
    place: Place


@attrs.frozen
class Wait:
    """Wait for something that the nodes do by themselves."""

    event: str
    phase: Phase = Phase.CATCH_UP


Step: TypeAlias = ResumeSwap | Force | Stop | Copy | Rebuild | Start | Connect | SetAside | Wait


def is_manual(step: Step) -> bool:
    """Return whether the operator must perform the step."""
    if isinstance(step, Rebuild | SetAside):
        return not step.place.is_local
    return isinstance(step, Stop | Copy | Start)


def needs_confirmation(step: Step) -> bool:
    """Return whether the step changes a node's data or membership."""
    return isinstance(step, Force | Rebuild | Connect | SetAside)


@attrs.frozen
class Candidate:
    """A history that the operator can choose, with the line that describes it."""

    history: History = attrs.field(eq=False)
    text: str


@attrs.frozen(kw_only=True)
class Plan:
    """What is wrong, and what to do about it. An empty plan means that nothing needs recovery.

    Attributes:
        problems: What is wrong.
        steps: What to do, in order.
        losses: What the steps lose or may lose. If it is empty, every acknowledged write is kept.
        notes: What could not be found out, and what would lose less.
        needs: What the operator must provide before a plan can be made for some shard.
        candidates: The histories among which the operator may choose, or must if `needs` says so.
        previews: What the restores contain, once they have been staged.
        excluded_names: The nodes that do not answer, and must stay stopped if the plan is followed.
        shards: The shards to remember if the plan is followed.
    """

    problems: tuple[str, ...] = ()
    steps: tuple[Step, ...] = ()
    losses: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()
    candidates: tuple[Candidate, ...] = ()
    previews: tuple[str, ...] = ()
    excluded_names: tuple[str, ...] = ()
    shards: tuple[Shard, ...] = ()

    @property
    def next_steps(self) -> tuple[Step, ...]:
        """The steps that can be performed now."""
        return tuple([step for step in self.steps if step.phase == self.steps[0].phase])

    @property
    def recovers_data(self) -> bool:
        """True if some shard needs more than the start and the connection of its nodes."""
        return bool(self.needs) or any(isinstance(step, Force | Rebuild) for step in self.steps)

    def __add__(self, other: Plan) -> Plan:
        """Combine two plans, and order their steps by phase."""
        steps = dict.fromkeys([*self.steps, *other.steps])
        return Plan(
            problems=tuple(dict.fromkeys(self.problems + other.problems)),
            steps=tuple(sorted(steps, key=lambda step: step.phase)),
            losses=self.losses + other.losses,
            notes=tuple(dict.fromkeys(self.notes + other.notes)),
            needs=self.needs + other.needs,
            candidates=tuple(dict.fromkeys(self.candidates + other.candidates)),
            previews=self.previews + other.previews,
            excluded_names=tuple(sorted({*self.excluded_names, *other.excluded_names})),
            shards=self.shards + other.shards,
        )
