"""The operator's decisions about a node.

Responsible for checking them, with a clear error for each mistake. The adapters read them from a command line.
"""

from enum import Enum
from typing import Final

import attrs

from leto.raft.config import KIB, MIB, Config
from leto.raft.errors import LetoError
from leto.server.addresses import Address, parse_partial_address
from leto.version import NUMBER
from leto.wal import LOG_READ_BYTES, PREALLOCATE_BYTES, SEGMENT_BYTES, SNAPSHOT_READ_BYTES

NAME_LENGTH_MAX = 64
CLIENT_PORT: Final = 5379
PEER_PORT: Final = 15379

DEFAULT_RAFT_CONFIG: Final = Config(commit_delay_us=10_000, log_memory_bytes=16 * MIB)
"""A client that sends one write after the other needs less than `commit_delay_us` between them, so the entry of the next write
tells the followers that the last one is committed."""


class InvalidSettings(LetoError, ValueError):
    """A setting makes no sense; the message says which, and what would."""


class ReadMode(Enum):
    """How current an answer is (§6.4)."""

    LINEARIZABLE = "linearizable"
    LEASE = "lease"  # linearizable too, if clocks run alike: the leader answers alone (§6.4.1)
    LOCAL = "local"  # from this node's state machine, possibly stale: what the seed did


class WriteMode(Enum):
    """What a follower does with a client's write."""

    REFUSE = "refuse"  # `not leader <address>`, as the seed does
    MOVED = "moved"  # refuse it as a node of Redis Cluster does: its clients go where that says
    READONLY = "readonly"  # refuse it as a replica does: Sentinel's clients then ask for the master
    FORWARD = "forward"  # have the leader do it, and pass its answer on


@attrs.frozen(kw_only=True)
class Limits:
    """How much a node holds, and how long it lets clients and peers wait."""

    reply_within_us: int = 4_000_000  # redis-py gives up at 5 s, and must hear from us before
    leader_wait_us: int = 3_000_000  # what needs a leader is held so long while there is none
    stop_within_us: int = 1_000_000  # for what is on its way when the operator stops the node

    clients_max: int = 10_000  # Redis's maxclients
    clients_possible: int = 10_000  # for so many there are descriptors
    idle_client_s: int = 0  # Redis's timeout; 0: idle clients stay

    # Requests without an answer and replies unread of all clients: Redis's maxmemory-clients.
    client_memory_max_bytes: int = 512 * MIB
    memory_max_bytes: int = 0  # of keys and values: Redis's maxmemory; 0: no limit
    # The limit follows from the process's memory: see `leto.server.keys.memory_limit`.
    derives_memory_max: bool = False

    pipeline_commands_max: int = 1024  # unanswered, of one connection; then it is read no more
    pipeline_bytes_max: int = 8 * MIB
    bulk_bytes_max: int = 64 * MIB  # Redis's proto-max-bulk-len: 512 MiB there
    request_bytes_max: int = 64 * MIB  # one command, whether it writes or not
    write_bytes_max: int = 32 * MIB  # one command; with a batch before it, it fits a frame
    output_soft_bytes: int = 1 * MIB  # unsent output beyond which a connection is not read
    output_hard_bytes: int = 768 * MIB  # beyond which it is closed: the largest value fits

    batch_bytes_max: int = 1 * MIB
    batch_commands_max: int = 4096
    writes_in_flight_max: int = 1  # what waits makes the next batch larger, which costs less
    time_entry_interval_us: int = 50_000  # at most 20 a second

    link_backlog_bytes_max: int = 32 * MIB
    link_silence_max_us: int = 5_000_000
    link_ping_interval_us: int = 1_000_000
    dial_backoff_min_us: int = 100_000
    dial_backoff_max_us: int = 2_000_000
    handshake_within_us: int = 2_000_000

    # What of the disk no client's write may take: a second of writing, at the least.
    disk_reserve_bytes: int = 64 * MIB

    segment_bytes: int = SEGMENT_BYTES  # the log's file beyond which the next one begins
    log_ahead_bytes: int = PREALLOCATE_BYTES  # of zeros, written before the log comes there
    log_piece_bytes: int = LOG_READ_BYTES  # read at a time when the node starts
    snapshot_piece_bytes: int = SNAPSHOT_READ_BYTES  # read at a time to be restored

    # A chunk is about 2 ms of the state machine's work. Clients pay for one in five
    # milliseconds: a snapshot of a million keys takes some five seconds.
    snapshot_chunk_bytes: int = 128 * KIB
    snapshot_chunk_interval_us: int = 5_000
    apply_bytes_per_call: int = 64 * KIB


@attrs.frozen(kw_only=True)
class Settings:
    """The settings of one node.

    Raises:
        InvalidSettings: a setting makes no sense.
    """

    name: str
    listen: str = ":5379"
    peer_bind: str = ":15379"  # if it is `listen`, one port serves nodes and clients
    advertise: str | None = None  # `host` or `host:port`, the port being the peer port
    announce: str | None = None  # `host:port` or one of both, that clients are told
    master_name: str = "mymaster"  # by which clients of Sentinel know the leader
    join: str | None = None  # client addresses of members, with commas between them
    reads: ReadMode = ReadMode.LINEARIZABLE
    writes: WriteMode = WriteMode.REFUSE
    secret: str = attrs.field(default="", repr=False)  # which all nodes of the cluster know
    # Secrets that this node accepts too, while the operator changes the secret.
    also_secrets: tuple[str, ...] = attrs.field(default=(), repr=False)
    secret_optional: bool = False  # believe nodes without it, too
    protected_mode: bool = False  # refuse other machines' clients while there is no password
    requirepass: str = attrs.field(default="", repr=False)  # of the default user, in a new cluster
    limits: Limits = attrs.field(factory=Limits)
    raft: Config = DEFAULT_RAFT_CONFIG
    version: str = NUMBER  # that the node says it runs; a build knows its commit, too
    pass_over: tuple[int, ...] = ()  # entries of the log that no node can apply, by index
    program_version: int = 0  # of the program around the node, if that has commands of its own

    def __attrs_post_init__(self) -> None:
        _check_name("-id", self.name, "give every node its own short name, such as -id id1")
        _check_name("-master-name", self.master_name, "give the one that clients ask for")
        _parse_flag_address("-listen", self.listen, CLIENT_PORT)
        _parse_flag_address("-raftbind", self.peer_bind, PEER_PORT)
        for text in _split_join_list(self.join):
            if not _parse_flag_address("-join", text, CLIENT_PORT).has_specific_host:
                raise InvalidSettings(
                    f"-join {text!r} names no host: give the client address of a member,"
                    " such as 127.0.0.1:5379"
                )
        if self.advertise is not None:
            advertised = parse_partial_address(self.advertise, PEER_PORT)
            if advertised is None or not advertised.has_specific_host:
                raise InvalidSettings(
                    f"-advertise {self.advertise!r} is not a host or host:port that other nodes"
                    " could dial"
                )
        if self.announce is not None:
            announced = _parse_flag_address("-announce", self.announce, CLIENT_PORT)
            if not announced.has_specific_host:
                raise InvalidSettings(f"-announce {self.announce!r} names no host for clients")

    @property
    def secrets(self) -> tuple[str, ...]:
        """All that other nodes may prove, the one first that this node does."""
        return (self.secret, *self.also_secrets) if self.secret else ()

    @property
    def listen_address(self) -> Address:
        """Where clients connect."""
        return _parse_flag_address("-listen", self.listen, CLIENT_PORT)

    @property
    def join_addresses(self) -> tuple[str, ...]:
        """Where to ask for the cluster: clients' addresses of nodes, perhaps this one among them."""
        addresses = (
            str(_parse_flag_address("-join", text, CLIENT_PORT))
            for text in _split_join_list(self.join)
        )
        return tuple(dict.fromkeys(addresses))

    @property
    def peer_bind_address(self) -> Address:
        """Where peers connect, as this machine sees it."""
        return _parse_flag_address("-raftbind", self.peer_bind, PEER_PORT)

    @property
    def has_one_port(self) -> bool:
        """Whether nodes and clients connect to the same port."""
        return self.listen_address == self.peer_bind_address

    @property
    def advertised(self) -> Address | None:
        """The peer address that the operator wants others to use; None if not said."""
        if self.advertise is None:
            return None
        return _parse_flag_address("-advertise", self.advertise, self.peer_bind_address.port)

    @property
    def announced(self) -> Address | None:
        """The address that the operator wants clients to be told; None if not said."""
        if self.announce is None:
            return None
        return _parse_flag_address("-announce", self.announce, self.listen_address.port)


def is_valid_name(text: str) -> bool:
    """Whether texts and files can name a thing so."""
    is_short = 0 < len(text) <= NAME_LENGTH_MAX
    return is_short and text.isascii() and text.isprintable() and " " not in text


def _check_name(flag: str, name: str, remedy: str) -> None:
    if not name:
        raise InvalidSettings(f"{flag} is missing: {remedy}")
    if not is_valid_name(name):
        raise InvalidSettings(
            f"{flag} {name!r} is not a name of at most {NAME_LENGTH_MAX} printable ASCII"
            f" characters without spaces: {remedy}"
        )


def _split_join_list(join: str | None) -> list[str]:
    return [] if join is None else [text.strip() for text in join.split(",")]


def _parse_flag_address(flag: str, text: str, default_port: int) -> Address:
    address = parse_partial_address(text, default_port)
    if address is None:
        raise InvalidSettings(f"{flag} {text!r} is not host:port or :port")
    return address
