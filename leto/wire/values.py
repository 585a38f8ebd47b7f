"""The binary encoding of Raft's values, shared by the wire protocol and the WAL.

It covers entries, snapshot metadata, configurations and hard states. Framing and checksums are in
`leto.wire.frames` and `leto.wal.frames`.

Integers are big-endian and have a fixed width. Texts and blobs have a length prefix. Encoders
produce a list of parts, which the framing layer joins once, so commands are copied only once.

Invariants:
    1. Invalid input raises `MalformedError`. `leto.wire` and `leto.wal` catch it, so it never
       reaches their callers.
    2. Nothing is allocated for a count or a length that exceeds the available input.
    3. Decoded terms and indexes are below 2**63, so they can be incremented and encoded again.
"""

from itertools import pairwise
from struct import Struct
from struct import error as struct_error
from typing import Final, NewType, TypeAlias

from leto.checksums import Checksummed, Part, join_parts
from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.entries import Command, Entry, HardState, Noop, Payload, SnapshotMark
from leto.raft.types import EntryId, NodeId

ClusterId = NewType("ClusterId", int)
"""A 64-bit id that a cluster gets when it is bootstrapped."""

NO_CLUSTER: Final = ClusterId(0)
"""The cluster id of a node that has not joined a cluster yet."""

Parts: TypeAlias = list[Part]
"""Encoded output, as a list of parts that have not been concatenated yet."""

COUNTER_LIMIT: Final = 1 << 63

U8: Final = Struct(">B")
U16: Final = Struct(">H")
U32: Final = Struct(">I")
U64: Final = Struct(">Q")
_ENTRY_ID: Final = Struct(">QQ")  # term, index
_ENTRY: Final = Struct(">QQBI")  # term, index, payload kind, payload size
FIRST_PAYLOAD_OFFSET: Final = U32.size + _ENTRY.size
"""The offset of the first entry's payload in an encoded list of entries."""

_HARD_STATE: Final = Struct(">QBQ")  # term, flags, voted_for
_HAS_VOTED: Final = 1
_WAS_ADMITTED: Final = 2
_SNAPSHOT_MARK: Final = Struct(">QQQQQI")  # last included, before log, size, checksum
_CONFIGURATION_HEAD: Final = Struct(">IB")  # lease, flags
_IS_FORCED: Final = 1
_HAS_LINEAGE: Final = 2  # from command level 9 on
_MEMBER: Final = Struct(">QBI")  # node id, role, priority

_NOOP: Final = 0
_COMMAND: Final = 1
_CONFIGURATION: Final = 2
_CONFIGURATION_WITH_LINEAGE: Final = 3  # an older release must reject it, and not drop the lineage

_ROLES: Final = (MemberRole.VOTER, MemberRole.LEARNER, MemberRole.JOINING, MemberRole.SPLITTING)
_ROLE_NUMBERS: Final = {role: number for number, role in enumerate(_ROLES)}


class MalformedError(Exception):
    """An error for bytes that are not a valid encoding. Internal to `leto.wire` and `leto.wal`."""


class Reader:
    """A cursor that decodes values from a byte string.

    The read methods raise `MalformedError` if the data ends too early. `long` is a large string
    that was received separately, and belongs at the offset `long_at`; it is returned without a
    copy.
    """

    __slots__ = ("_data", "_long", "_long_at", "_offset")

    def __init__(self, data: bytes, long: Checksummed | None = None, long_at: int = 0) -> None:
        """Start at the beginning of `data`.

        `long` is a large value that was received into its own buffer, and belongs at the offset
        `long_at`.
        """
        self._data = data
        self._long = long
        self._long_at = long_at
        self._offset = 0

    @property
    def remaining(self) -> int:
        """The number of bytes that have not been read yet."""
        return len(self._data) - self._offset

    def unpack(self, layout: Struct) -> tuple[int, ...]:
        """Read the integers of a struct layout."""
        offset = self._offset
        try:
            numbers = layout.unpack_from(self._data, offset)
        except struct_error:
            raise MalformedError(f"{layout.size} bytes expected, {self.remaining} left") from None
        self._offset = offset + layout.size
        return numbers

    def number(self, layout: Struct) -> int:
        """Read one integer with the given layout, such as `U32`."""
        return self.unpack(layout)[0]

    def counter(self) -> int:
        """Read a 64-bit term, index or size, and check its range."""
        return validate_counter(self.number(U64))

    def flag(self) -> bool:
        """Read a one-byte boolean."""
        return self.number(U8) != 0

    def optional_flag(self) -> bool:
        """Return a trailing boolean without consuming it; False if the sender has omitted it."""
        return self._offset < len(self._data) and self._data[self._offset] != 0

    def blob(self, size_bytes: int) -> bytes:
        """Read `size_bytes` bytes, which may be a large value that was received separately."""
        if self._long is not None:
            part = self.part(size_bytes)
            return part.data if isinstance(part, Checksummed) else part
        if size_bytes > self.remaining:
            raise MalformedError(f"{size_bytes} bytes expected, {self.remaining} left")
        start = self._offset
        self._offset = start + size_bytes
        return self._data[start : self._offset]

    def part(self, size_bytes: int) -> Part:
        """Read `size_bytes` bytes, keeping their checksum if it is already known.

        That is so for the large value `_long`, which was received separately and is returned
        without a copy.
        """
        large_value, self._long = self._long, None
        if (
            large_value is not None
            and self._offset == self._long_at
            and size_bytes == len(large_value)
        ):
            return large_value
        data = self.blob(size_bytes)
        self._long = large_value
        return data

    def text(self) -> str:
        """Read a UTF-8 string with a 16-bit length prefix."""
        try:
            return self.blob(self.number(U16)).decode()
        except UnicodeDecodeError:
            raise MalformedError("a string is not valid UTF-8") from None

    def count(self, layout: Struct, item_bytes: int) -> int:
        """Read an item count, and check that so many items of at least `item_bytes` can follow."""
        count = self.number(layout)
        if count * item_bytes > self.remaining:
            raise MalformedError(f"{count} items expected, {self.remaining} bytes left")
        return count


def validate_counter(counter: int) -> int:
    """Return a term or index unchanged; raise `MalformedError` if it is too large."""
    if counter >= COUNTER_LIMIT:
        raise MalformedError(f"the term or index {counter} is too large")
    return counter


def text_parts(text: str) -> Parts:
    """Encode a string as UTF-8 with a 16-bit length prefix, so at most 65535 bytes."""
    data = text.encode()
    return [U16.pack(len(data)), data]


def blob_parts(data: bytes, checksum: int | None = None) -> Parts:
    """Encode bytes with a 32-bit length prefix. `checksum` is their CRC-32, if it is known."""
    return [U32.pack(len(data)), data if checksum is None else Checksummed(data, checksum)]


def read_blob(reader: Reader) -> bytes:
    """Decode bytes with a 32-bit length prefix."""
    return reader.blob(reader.number(U32))


def entry_id_bytes(entry_id: EntryId) -> bytes:
    """Encode an entry id as its term and index."""
    return _ENTRY_ID.pack(entry_id.term, entry_id.index)


def read_entry_id(reader: Reader) -> EntryId:
    """Decode an entry id."""
    term, index = reader.unpack(_ENTRY_ID)
    validate_counter(term | index)  # the OR checks both at once
    return EntryId(term, index)


def put_hard_state(parts: Parts, hard_state: HardState) -> None:
    """Append the encoding of a hard state to `parts`: the term, flags and the vote (§3.8)."""
    vote = hard_state.voted_for
    flags = _HAS_VOTED * (vote is not None) | _WAS_ADMITTED * hard_state.was_admitted
    parts.append(_HARD_STATE.pack(hard_state.current_term, flags, vote or 0))


def read_hard_state(reader: Reader) -> HardState:
    """Decode a hard state. Unknown flags are malformed."""
    term, flags, vote = reader.unpack(_HARD_STATE)
    if flags & ~(_HAS_VOTED | _WAS_ADMITTED):
        raise MalformedError(f"a hard state has the invalid flags {flags:#x}")
    voted_for = NodeId(vote) if flags & _HAS_VOTED else None
    return HardState(validate_counter(term), voted_for, was_admitted=bool(flags & _WAS_ADMITTED))


def put_entries(parts: Parts, entries: tuple[Entry, ...]) -> None:
    """Append the encoding of `entries` to `parts`: their count, and then each entry."""
    parts.append(U32.pack(len(entries)))
    for entry in entries:
        kind, payload = _encode_payload(entry.payload)
        parts += (_ENTRY.pack(entry.id.term, entry.id.index, kind, len(payload)), payload)


def read_entries(reader: Reader) -> tuple[Entry, ...]:
    """Decode a count and that many entries."""
    count = reader.count(U32, _ENTRY.size)
    if count == 0:
        return ()  # the common case: a heartbeat
    return tuple([_read_entry(reader) for _ in range(count)])


def _encode_payload(payload: Payload) -> tuple[int, Part]:
    """Return the kind code and the encoded bytes of an entry's payload."""
    if type(payload) is Command:
        data, checksum = payload.data, payload.checksum
        return _COMMAND, data if checksum is None else Checksummed(data, checksum)
    if isinstance(payload, Configuration):
        parts: Parts = []
        put_configuration(parts, payload)
        return _CONFIGURATION_WITH_LINEAGE if payload.lineage else _CONFIGURATION, join_parts(parts)
    return _NOOP, b""


def _read_entry(reader: Reader) -> Entry:
    term, index, payload_kind, size_bytes = reader.unpack(_ENTRY)
    encoded_payload = reader.part(size_bytes)
    validate_counter(term | index)  # the OR checks both at once
    return Entry(EntryId(term, index), _decode_payload(payload_kind, encoded_payload))


def _decode_payload(kind: int, encoded: Part) -> Payload:
    """Decode an entry's payload of the given kind, keeping a command's checksum if it is known."""
    if isinstance(encoded, Checksummed):
        if kind == _COMMAND:
            return Command(encoded.data, encoded.checksum)
        encoded = encoded.data
    if kind == _COMMAND:
        return Command(encoded)
    if kind in {_CONFIGURATION, _CONFIGURATION_WITH_LINEAGE}:
        return read_configuration(Reader(encoded))
    if kind == _NOOP:
        return Noop()
    raise MalformedError(f"unknown entry kind {kind}")


def put_configuration(parts: Parts, configuration: Configuration) -> None:
    """Append the encoding of a configuration to `parts`.

    The order is the lease duration, the flags, the members, the outgoing voters (§4.3), and the
    lineage if there is one.
    """
    flags = _IS_FORCED * configuration.is_forced | _HAS_LINEAGE * bool(configuration.lineage)
    parts.append(_CONFIGURATION_HEAD.pack(configuration.lease_us, flags))
    _put_members(parts, configuration.members)
    _put_members(parts, configuration.outgoing)
    if configuration.lineage:
        parts += blob_parts(configuration.lineage.encode())


def _put_members(parts: Parts, members: tuple[Member, ...]) -> None:
    """Append the encoding of `members` to `parts`: their count, and then each member."""
    parts.append(U16.pack(len(members)))
    for member in members:
        role = _ROLE_NUMBERS[member.role]
        parts.append(_MEMBER.pack(member.node_id, role, member.priority))
        parts += text_parts(member.name) + text_parts(member.address)


def read_configuration(reader: Reader) -> Configuration:
    """Decode a configuration. Members that are not sorted by id are malformed."""
    lease_us, flags = reader.unpack(_CONFIGURATION_HEAD)
    members, outgoing = _read_members(reader), _read_members(reader)
    lineage = read_blob(reader).decode("utf-8", "replace") if flags & _HAS_LINEAGE else ""
    return Configuration(members, outgoing, lease_us, flags & _IS_FORCED != 0, lineage)


def _read_members(reader: Reader) -> tuple[Member, ...]:
    """Decode a count and that many members, whose ids must be strictly increasing."""
    count = reader.count(U16, _MEMBER.size + 2 * U16.size)
    members = tuple([_read_member(reader) for _ in range(count)])
    if any(a.node_id >= b.node_id for a, b in pairwise(members)):
        raise MalformedError("the members of a configuration are not in order")
    return members


def _read_member(reader: Reader) -> Member:
    node_id, role, priority = reader.unpack(_MEMBER)
    if role >= len(_ROLES):
        raise MalformedError(f"unknown member role {role}")
    name, address = reader.text(), reader.text()
    return Member(
        node_id=NodeId(node_id),
        name=name,
        address=address,
        role=_ROLES[role],
        priority=priority,
    )


def put_snapshot_mark(parts: Parts, snapshot: SnapshotMark) -> None:
    """Append the encoding of a snapshot's metadata to `parts` (§5.1)."""
    last_included, before_log = snapshot.last_included, snapshot.before_log
    fields = (
        last_included.term,
        last_included.index,
        before_log.term,
        before_log.index,
        snapshot.size_bytes,
        snapshot.checksum,
    )
    parts.append(_SNAPSHOT_MARK.pack(*fields))
    put_configuration(parts, snapshot.configuration)


def read_snapshot_mark(reader: Reader) -> SnapshotMark:
    """Decode a snapshot's metadata, a `SnapshotMark`."""
    last_included = read_entry_id(reader)
    before_log = read_entry_id(reader)  # the last entry that compaction has removed
    size_bytes, checksum = reader.counter(), reader.number(U32)
    return SnapshotMark(
        last_included=last_included,
        before_log=before_log,
        size_bytes=size_bytes,
        checksum=checksum,
        configuration=read_configuration(reader),
    )
