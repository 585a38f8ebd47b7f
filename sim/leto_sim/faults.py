"""What can go wrong, as values: at both levels, with cores alone, with whole servers alone.

Victims are numbers, several of them bit masks: so a fault keeps its meaning when others are taken
out of the plan.
"""

from enum import Enum
from typing import Final, TypeAlias

import attrs

from leto.raft.types import Micros
from leto_sim.world.time import format_duration

Victim: TypeAlias = int
"""A number that picks one of the nodes: the n-th, counted round. Or one of these:"""

LEADER: Final = -1
"""The node that leads when the fault strikes; if there is none, nothing happens."""

RECEIVER: Final = -2
"""Among whole servers: one in the middle of receiving a snapshot. The fault waits for one."""

SENDER: Final = -3
"""Among whole servers: the leader while there is a `RECEIVER`. The fault waits for that, too."""


@attrs.frozen
class OnNode:
    """Faults that are no more than their kind have no fields of their own, and no decorator."""

    victim: Victim


@attrs.frozen
class OnNodeForAWhile(OnNode):
    for_us: Micros


@attrs.frozen
class EndsProcess(OnNode):
    """The process starts again after that time."""

    down_us: Micros


@attrs.frozen
class ForAWhile:
    for_us: Micros


@attrs.frozen
class OnLinks:
    left: int
    right: int


# --- processes and clocks ----------------------------------------------------------------


class Crash(EndsProcess):
    """The process dies with what is not synced, and starts again later."""


class Pause(OnNodeForAWhile):
    """The process gets no processor."""


@attrs.frozen
class Freeze:
    """Some processes get no processor for a while, and go on together, as guests of one machine."""

    left: int
    for_us: Micros


@attrs.frozen
class Revolt:
    """The leader is cut off for a while, and others start anew: what they only remember is gone."""

    left: int
    for_us: Micros


@attrs.frozen
class SlowDown(OnNode):
    event_us: Micros  # to handle one
    for_us: Micros


@attrs.frozen
class DriftClock(OnNode):
    """The node's clock runs at so many millionths of true time for a while."""

    rate: int
    for_us: Micros


class TakeSnapshotNow(OnNode):
    """The node is asked for a snapshot."""


# --- links -------------------------------------------------------------------------------


@attrs.frozen
class CutLinks(OnLinks):
    """Nothing arrives from the `left` nodes at the `right` ones, nor back unless `one_way`."""

    one_way: bool
    for_us: Micros


class CutRing(ForAWhile):
    """Each node reaches only its two neighbours in the order of their numbers."""


@attrs.frozen
class FlapLinks(OnLinks):
    """A partition comes and goes, so many times, each time for that long."""

    one_way: bool
    period_us: Micros
    times: int


@attrs.frozen
class Swizzle:
    """Nodes are isolated one after the other, and come back in another order."""

    victims: tuple[Victim, ...]
    healed: tuple[Victim, ...]  # the victims again, in the order in which they come back
    step_us: Micros  # between two of them


@attrs.frozen
class ClogLinks(OnLinks):
    """Links stop, each for an exponential time of that mean; then everything arrives."""

    mean_us: Micros


@attrs.frozen
class SlowLinks(OnLinks):
    """Everything takes so many times longer from the `left` nodes to the `right` ones."""

    factor: int
    for_us: Micros


class Direction(Enum):
    BOTH = "both"
    TO_IT = "to it"
    FROM_IT = "from it"


@attrs.frozen
class Isolate(OnNode):
    direction: Direction  # in which messages are lost; clients still reach it
    for_us: Micros


# --- disks -------------------------------------------------------------------------------


class StallDisk(OnNodeForAWhile):
    """The disk syncs nothing."""


class FailDisk(EndsProcess):
    """The next sync fails; the process starts again later, from whatever is on the disk."""


@attrs.frozen
class FillDisk(OnNode):
    for_us: Micros
    to_the_brim: bool = False  # among whole servers: the reserve is full, too


@attrs.frozen
class FailReads(OnNode):
    """The disk cannot be read for a while: so many starts fail, one after the other."""

    starts: int


@attrs.frozen
class LoseDisk(OnNode):
    """The data is gone, and the node with it, unless that could cost what was acknowledged."""

    at_once: bool = False  # one joint change instead of two, at node level


# --- members -----------------------------------------------------------------------------


@attrs.frozen
class AddNode:
    """A blank node joins."""


class RemoveNode(OnNode):
    """The node is to leave the cluster."""


class Secede(ForAWhile):
    """A node joins, and is cut off together with the leader before that makes a voter of it."""


class TransferLeadership(OnNode):
    """The leader is asked to hand over to the node, or to the one it likes best (`LEADER`)."""


@attrs.frozen
class LoseQuorum:
    """So many voters are lost for good, in this order, that an operator must force a change."""

    victims: tuple[Victim, ...]
    best_first: bool = False  # instead: the longest logs, and best when the others lack some


class ForceInVain(OnNode):
    """An operator wants a node to go on alone that hears of a leader, or leads: it must refuse."""


# --- with cores alone: as soon as something happens ---------------------------------------


class CrashWhileWriting(EndsProcess):
    """The process dies as soon as it writes."""


@attrs.frozen
class CrashWhenSending(OnNode):
    message: str
    down_us: Micros


@attrs.frozen
class CutOffWhenSending(OnNode):
    message: str
    for_us: Micros


class TakeSnapshotWhileBusy(OnNode):
    """The node is asked for a snapshot as soon as its state machine has something to do."""


class Oust(ForAWhile):
    """The leader hands over, and is cut off as it asks the next one to lead; clients reach it."""


class AskInVain(ForAWhile):
    """The leader hands over to a node that freezes as it is asked to lead, and that goes on later."""


@attrs.frozen
class Ambush:
    """The next leaders die so long after their election (figure 3.7), and start again later."""

    leaders: int
    delay_us: Micros
    down_us: Micros
    unheard: bool = False  # nothing arrives that they said as leaders


@attrs.frozen
class AskLeaders:
    """Each node that takes itself for the leader is asked to read, so many times, by lease or not."""

    every_us: Micros
    times: int
    elections: int  # 0: at once; else as soon as a leader is elected, the next so many ones
    by_lease: bool


class BareQuorum(ForAWhile):
    """A voter joins, is at once needed for the only quorum that is left, and has a slow disk."""


# --- with cores alone: at once ------------------------------------------------------------


@attrs.frozen
class AdvanceClock(OnNode):
    by_us: Micros  # back it never goes: it is a monotonic one


class StopClock(OnNodeForAWhile):
    """The node's clock stands still."""


class Strand(ForAWhile):
    """The leader is cut off, and its clock stands still, so that it leads on alone."""


@attrs.frozen
class Storm:
    loss: float
    duplication: float
    delay_tail_us: Micros
    for_us: Micros


class StallMachine(OnNodeForAWhile):
    """The node's state machine applies and restores nothing."""


@attrs.frozen
class SpoilChunks(OnNode):
    """The next pieces of a snapshot that the node reads, so many, come damaged from its disk."""

    chunks: int


class CorruptDisk(OnNode):
    """Something that was synced is damaged: the node refuses to start from it, and is replaced."""


@attrs.frozen
class Reshape:
    """Several members come, go, move and change their roles at once, in one joint change."""

    joining: int
    learning: int  # nodes that join as learners
    leaving: tuple[Victim, ...]
    demoted: tuple[Victim, ...]  # voters that become learners; a learner becomes a voter
    priorities: tuple[tuple[Victim, int], ...]
    moving: tuple[Victim, ...] = ()  # members that are to be dialled elsewhere from now on


class Impossible(Enum):
    NO_VOTERS = "no voters"
    NOBODY_TO_LEAD = "nobody to lead"
    NAME_TAKEN = "name taken"
    NO_SUCH_MEMBER = "no such member"
    ADDRESS_TAKEN = "address taken"
    LEASE_TOO_LONG = "lease too long"


@attrs.frozen
class Blunder:
    """An operator asks the leader for what cannot be, and must be refused; no seed draws it."""

    impossible: Impossible


@attrs.frozen
class SetLease:
    lease_us: Micros


# --- with whole servers alone ------------------------------------------------------------


class CutPower(EndsProcess):
    """The machine stops with all that its operating system had not synced; later it boots."""


class CutPowerWhileSaving(EndsProcess):
    """The power fails between two steps of the server's next rename or deletion of files."""


class StopServer(EndsProcess):
    """The server is told to stop, and does so in good order."""


class MoveServer(EndsProcess):
    """The server dies, starts again later at another address, and an operator has it JOIN anew."""


class DiskDamage(Enum):
    FLIPPED = "flipped"  # a bit is another
    ASTRAY = "astray"  # what was written elsewhere is here
    LOST = "lost"  # what was written never arrived


@attrs.frozen
class DamageDisk(OnNode):
    """Something that was synced is damaged: the server refuses to go on, and is replaced."""

    damage: DiskDamage
    dies: bool  # the process too; it starts again at once


class ResetStreams(OnNode):
    """Every connection of the machine breaks."""


@attrs.frozen
class JumpClock(OnNode):
    """The wall clock is set, forwards or back."""

    by_ms: int


class ChangeKey(OnNode):
    """A key has another value on this node than on the others, as after an error of its memory."""


@attrs.frozen
class PassHours:
    """Every wall clock is set so far ahead of the log's time, and the leader stops in good order."""

    by_ms: int


@attrs.frozen
class TypeCommand:
    words: tuple[str, ...]


# --- which strike where ------------------------------------------------------------------

ProcessFault: TypeAlias = Crash | Pause | SlowDown | DriftClock | TakeSnapshotNow
DiskFault: TypeAlias = StallDisk | FailDisk | FillDisk | FailReads | LoseDisk
MemberFault: TypeAlias = RemoveNode | TransferLeadership | ForceInVain
NodeFault: TypeAlias = ProcessFault | DiskFault | MemberFault | Isolate
"""What befalls one node, at either level."""
LinkFault: TypeAlias = CutLinks | CutRing | FlapLinks | Swizzle | ClogLinks | SlowLinks
CommonFault: TypeAlias = NodeFault | LinkFault | Freeze | Revolt | AddNode | Secede | LoseQuorum

TriggeredFault: TypeAlias = (
    CrashWhileWriting | CrashWhenSending | CutOffWhenSending | TakeSnapshotWhileBusy
)
CoreFault: TypeAlias = TriggeredFault | AdvanceClock | StopClock | StallMachine | SpoilChunks
"""What befalls one running core."""
CompoundFault: TypeAlias = Oust | AskInVain | Ambush | AskLeaders | BareQuorum | Strand
ConfigurationFault: TypeAlias = Reshape | Blunder | SetLease
Fault: TypeAlias = (
    CommonFault | CoreFault | CompoundFault | ConfigurationFault | Storm | CorruptDisk
)
"""All that strikes cores."""

MachineFault: TypeAlias = (
    CutPower
    | CutPowerWhileSaving
    | StopServer
    | MoveServer
    | DamageDisk
    | ResetStreams
    | JumpClock
    | ChangeKey
)
"""What befalls one machine that runs a whole server."""
ServerFault: TypeAlias = CommonFault | MachineFault | PassHours | TypeCommand
"""All that strikes whole servers."""


@attrs.frozen
class PlannedFault:
    at_us: Micros
    fault: Fault


@attrs.frozen
class PlannedServerFault:
    at_us: Micros
    fault: ServerFault


# --- in words ----------------------------------------------------------------------------


def describe_fault(fault: attrs.AttrsInstance) -> str:
    """The fault as in a scenario file, with units: such as `Crash(victim=leader, down=20 ms)`."""
    fields = (
        _describe_field(field.name, getattr(fault, field.name))
        for field in attrs.fields(type(fault))
    )
    return f"{type(fault).__name__}({', '.join(filter(None, fields))})"


def _describe_field(name: str, value: object) -> str:
    """A field; nothing if it says no."""
    match value:
        case bool():
            return name.replace("_", " ") if value else ""
        case int() if name.endswith(("_us", "_ms")):
            return f"{name[:-3]}={format_duration(value * (1 if name.endswith('_us') else 1_000))}"
        case int() if name == "victim" and value < 0:
            return f"{name}={('sender', 'receiver', 'leader')[value]}"
        case int() if name in {"left", "right"}:
            numbers = (str(number) for number in range(value.bit_length()) if value >> number & 1)
            return f"{name}={{{', '.join(numbers)}}}"
        case _:
            return f"{name}={value}"
