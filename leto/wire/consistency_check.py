"""What nodes say while they compare what they hold.

Responsible for the one word of all of that. What follows from it is known to
`leto.server.keys.consistency_check`.
"""

from enum import IntEnum
from struct import Struct
from typing import Final

import attrs

from leto.wire.values import MalformedError, Parts, Reader, blob_parts, read_blob

_HEAD: Final = Struct(">BQI")  # subject, comparison, place


class Subject(IntEnum):
    """What is said, or asked for."""

    DIGESTS = 0  # of the sender's content: to the leader
    KEYS_REQUEST = 1  # those of one part, with digests
    KEYS = 2
    CONTENT_REQUEST = 3  # one piece of it
    CONTENT = 4  # which is empty behind the last one
    RESULT = 5  # of a comparison: from the leader


@attrs.frozen
class CheckMessage:
    """Something about a comparison."""

    subject: Subject
    check_id: int
    index: int = 0  # the number of the part, or of the piece
    data: bytes = b""


def put_check_message(word: CheckMessage) -> Parts:
    """The body of a ComparisonWord."""
    return [_HEAD.pack(word.subject, word.check_id, word.index), *blob_parts(word.data)]


def read_check_message(reader: Reader) -> CheckMessage:
    """Undoes `put_check_message`."""
    subject, comparison, place = reader.unpack(_HEAD)
    if subject not in _SUBJECTS:
        raise MalformedError(f"a comparison has no subject {subject}")
    return CheckMessage(Subject(subject), comparison, place, read_blob(reader))


_SUBJECTS: Final = frozenset(int(subject) for subject in Subject)
