"""The message that nodes exchange to compare their data.

The protocol is in `leto.server.keys.consistency_check`.
"""

from enum import IntEnum
from struct import Struct
from typing import Final

import attrs

from leto.wire.values import MalformedError, Parts, Reader, blob_parts, read_blob

_HEAD: Final = Struct(">BQI")  # subject, check id, index


class Subject(IntEnum):
    """The type of a `CheckMessage`."""

    DIGESTS = 0  # the digests of the sender's data, sent to the leader
    KEYS_REQUEST = 1  # requests the keys of one partition, with their digests
    KEYS = 2
    CONTENT_REQUEST = 3  # requests one chunk of the data
    CONTENT = 4  # one chunk; empty after the last one
    RESULT = 5  # the result of the check, sent by the leader; index 1 withdraws the last one


@attrs.frozen
class CheckMessage:
    """A message in the consistency check `check_id`. The meaning of `data` depends on `subject`."""

    subject: Subject
    check_id: int
    index: int = 0  # the index of the partition or chunk
    data: bytes = b""


def put_check_message(message: CheckMessage) -> Parts:
    """Encode a `CheckMessage` as a frame body."""
    return [_HEAD.pack(message.subject, message.check_id, message.index), *blob_parts(message.data)]


def read_check_message(reader: Reader) -> CheckMessage:
    """Decode a `CheckMessage` from a frame body; an unknown subject is malformed."""
    subject, check_id, index = reader.unpack(_HEAD)
    if subject not in _SUBJECTS:
        raise MalformedError(f"unknown consistency check subject {subject}")
    return CheckMessage(Subject(subject), check_id, index, read_blob(reader))


_SUBJECTS: Final = frozenset(int(subject) for subject in Subject)
