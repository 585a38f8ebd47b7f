"""The boundary between a node and its world: facts and orders.

A world (asyncio's sockets and files, or the simulator's) opens, reads, writes and closes connections and files, and tells the
time. Everything above that is `leto.server`, in both worlds.

The contract of a world:
    1. `Server.handle_all` takes in what has happened since the last call, in order, and returns
       orders; each may be performed at once, in order. `Server.handle` does so with one fact.
    2. `now` is monotonic microseconds; `unix_ms` is the wall clock, for stamps only.
    3. Bytes of one connection arrive in order, cut anywhere; a connection that
       ends, ends with one `ConnectionClosed`, after which its id is never reused.
       The world ignores orders for a connection that has ended, even before it has told so.
    4. Disk jobs are performed in the order given, each job's steps in order, and
       each job ends with one `DiskJobDone` or `DiskJobFailed`. After a failure the
       world performs no later job. Only what a `SyncFile` or `SyncDirectory` step
       covered is durable; anything else may be lost in part at a power cut. A step other than
       these two that finds no room on the disk is not a failure: the world tells
       `DiskSpaceMeasured(0)`, goes on with that step when there is room, and meanwhile
       performs nothing.
    5. File names are plain names inside the node's own directory.
"""

from enum import Enum
from typing import Final, NewType, TypeAlias

import attrs

from leto.raft.types import Micros
from leto.wal import Step

ConnectionId = NewType("ConnectionId", int)
"""Given by the world to each connection, accepted or dialled; counts from 1."""

DialId = NewType("DialId", int)
"""Given by the server to each attempt to open a connection."""

KEEPALIVE_S: Final = 300  # Redis's tcp-keepalive


class Port(Enum):
    """The two listening ports of a node."""

    CLIENT = "client"
    PEER = "peer"


# --- facts ---------------------------------------------------------------------------


@attrs.frozen
class FileFound:
    """A file in the node's directory at start."""

    name: str
    size_bytes: int


@attrs.frozen
class Started:
    """The world is ready: this is what the node's directory holds, sorted by name."""

    files: tuple[FileFound, ...]


@attrs.frozen
class ClockTicked:
    """`Server.deadline` has come. Early or twice does no harm."""


@attrs.frozen
class ConnectionAccepted:
    """A client or a node connected to `port`. `local` and `remote` are `host:port`."""

    connection: ConnectionId
    port: Port
    local: str
    remote: str


@attrs.frozen
class ConnectionDialled:
    """The dial succeeded."""

    dial: DialId
    connection: ConnectionId
    local: str
    remote: str


@attrs.frozen
class DialFailed:
    """The dial failed; `refused` if the other side answered that no process listens."""

    dial: DialId
    reason: str
    refused: bool


@attrs.define
class BytesReceived:
    """The next bytes of a connection; never empty."""

    connection: ConnectionId
    data: bytes


@attrs.define
class OutputBacklog:
    """Of all that was transmitted so far, `unsent_bytes` have not left yet.

    Told after a `Transmit` that could not leave at once, and when they have left (0).
    """

    connection: ConnectionId
    unsent_bytes: int


@attrs.frozen
class InputEnded:
    """A client will send nothing more, but still reads. Only connections of clients have this fact.

    Other connections are closed when the other side ends its output.
    """

    connection: ConnectionId


@attrs.frozen
class ConnectionClosed:
    """The connection has ended, from either side; `reason` is for the log."""

    connection: ConnectionId
    reason: str


@attrs.define
class DiskJobDone:
    """Every step of the job was performed; `data` are the results of its reads, in order."""

    job: int
    data: tuple[bytes, ...] = ()


@attrs.frozen
class DiskJobFailed:
    """A step failed; nothing is known of the job's steps, and none is done any more."""

    job: int
    reason: str


@attrs.frozen
class StopRequested:
    """The operator wants the node to stop: sync, say goodbye, then `Stop`."""

    reason: str


@attrs.frozen(kw_only=True)
class FilesRead:
    """The world has read the operator's files, at the start or again later.

    `secrets`: the cluster's secrets; this node proves the first. `certificate_ends_ms`: the Unix time from which on other nodes
    refuse this node's certificate.
    """

    secrets: tuple[str, ...] = attrs.field(repr=False)
    certificate_ends_ms: int | None = None


@attrs.frozen
class DiskSpaceMeasured:
    """How much the node may still write to its disk.

    Told at the beginning, some four times a second and after every few MiB while the node
    writes, and once a second while it does not. A world that cannot measure tells nothing.
    """

    free_bytes: int


@attrs.frozen(kw_only=True)
class ProcessUsage:
    """The memory and processor time of the process. This is not a fact: INFO asks for it."""

    process_id: int
    resident_bytes: int
    user_us: Micros  # of processor time
    system_us: Micros
    memory_max_bytes: int = 0  # the limit for the process; 0: not known
    peak_bytes: int = 0  # the most resident bytes so far
    own_user_us: Micros = 0  # of the node's thread
    own_system_us: Micros = 0


Fact: TypeAlias = (
    Started
    | ClockTicked
    | ConnectionAccepted
    | ConnectionDialled
    | DialFailed
    | BytesReceived
    | OutputBacklog
    | InputEnded
    | ConnectionClosed
    | DiskJobDone
    | DiskJobFailed
    | DiskSpaceMeasured
    | FilesRead
    | StopRequested
)


# --- orders --------------------------------------------------------------------------


@attrs.frozen
class Dial:
    """Open a connection to `address` (`host:port`)."""

    dial: DialId
    address: str


@attrs.define
class Transmit:
    """Send these bytes."""

    connection: ConnectionId
    data: bytes
    # `Close` follows: a client that has read these bytes is to find the connection ended.
    is_last: bool = False


@attrs.frozen
class PauseReading:
    """Read no more from the connection until `ResumeReading`."""

    connection: ConnectionId


@attrs.frozen
class ResumeReading:
    """Read again."""

    connection: ConnectionId


@attrs.frozen
class Close:
    """End the connection: after what was transmitted has left, or `abort`ing at once.

    A client that still sends is to find the last words, so its bytes are dropped for a while.
    """

    connection: ConnectionId
    abort: bool = False


@attrs.frozen
class KeepAlive:
    """Find out whether a silent client is still there, from so long a silence on; 0: never.

    It holds for the connections accepted from now on; `KEEPALIVE_S` until this is ordered.
    """

    after_s: int


@attrs.define
class DiskJob:
    """Perform these steps, in order, after every earlier job."""

    job: int
    steps: tuple[Step, ...]


class LogLevel(Enum):
    """How much a log line matters."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


@attrs.frozen
class LogLine:
    """Tell the operator: one event, its fields, never a key's value."""

    level: LogLevel
    event: str
    fields: tuple[tuple[str, str | int], ...] = ()


@attrs.frozen
class Stop:
    """The node is done: end the process with this exit code and, unless empty, this line."""

    exit_code: int
    message: str


Order: TypeAlias = (
    Dial | Transmit | PauseReading | ResumeReading | Close | KeepAlive | DiskJob | LogLine | Stop
)


# Names from earlier releases.
DiskRoomMeasured = DiskSpaceMeasured
Log = LogLine
ProcessUse = ProcessUsage
