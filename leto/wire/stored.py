"""The encoding in which a custom log store keeps entries, hard states and snapshot metadata.

A value is one byte for its kind, followed by the encoding in `leto.wire.values`. There is no
checksum: detecting damage is up to the store.

Invariants:
    1. Every later release decodes what `encode_stored` has returned.
"""

from typing import Final

from leto.checksums import join_parts
from leto.raft.entries import Entry, HardState, SnapshotMark
from leto.wire import values
from leto.wire.values import U32, MalformedError, Parts, Reader

_ENTRY: Final = b"E"
_HARD_STATE: Final = b"H"
_SNAPSHOT_MARK: Final = b"S"


def encode_stored(value: object) -> bytes:
    """Serialize a value for a log store. Every later release of Leto can decode the result.

    Args:
        value: An `Entry`, a `HardState` or a `SnapshotMark`.

    Returns:
        The bytes to pass to `decode_stored`.

    Raises:
        TypeError: The value has another type.
    """
    parts: Parts = []
    if isinstance(value, Entry):
        values.put_entries(parts, (value,))
        return _ENTRY + join_parts(parts[1:])  # without the count
    if isinstance(value, HardState):
        values.put_hard_state(parts, value)
        return _HARD_STATE + join_parts(parts)
    if isinstance(value, SnapshotMark):
        values.put_snapshot_mark(parts, value)
        return _SNAPSHOT_MARK + join_parts(parts)
    raise TypeError(f"expected an Entry, HardState or SnapshotMark, not {type(value).__name__}")


def decode_stored(data: bytes | bytearray | memoryview) -> Entry | HardState | SnapshotMark:
    """Deserialize a value from a log store. Unlike `pickle`, this is safe for any input.

    Args:
        data: The result of `encode_stored`.

    Returns:
        The `Entry`, `HardState` or `SnapshotMark` that was encoded.

    Raises:
        ValueError: The bytes are not such a value. Not all damage is detected.
    """
    kind, body = bytes(data[:1]), bytes(data[1:])
    reader = Reader(U32.pack(1) + body if kind == _ENTRY else body)
    try:
        value = _read_value(kind, reader)
    except MalformedError as error:
        raise ValueError(f"not a stored value: {error}") from error
    if reader.remaining:
        raise ValueError(f"not a stored value: {reader.remaining} bytes follow its end")
    return value


def _read_value(type_tag: bytes, reader: Reader) -> Entry | HardState | SnapshotMark:
    """Decode the type of value that the one-byte `type_tag` names, or raise `MalformedError`."""
    if type_tag == _ENTRY:
        return values.read_entries(reader)[0]
    if type_tag == _HARD_STATE:
        return values.read_hard_state(reader)
    if type_tag == _SNAPSHOT_MARK:
        return values.read_snapshot_mark(reader)
    raise MalformedError(f"the kind {type_tag!r} is unknown")
