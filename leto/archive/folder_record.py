"""The record in each folder of an archive, with the facts that the other files do not show.

    leto-archive-folder 1 <CRC-32 of the JSON, in hex> <JSON> <spaces> <newline>

The record has a fixed size below that of a disk sector. So the node can overwrite it in place,
atomically, and also on a full disk. Folders that releases before 0.4 have written have no record.
"""

import json
import re
from typing import Final
from zlib import crc32

import attrs

from leto.raft.types import Index

_RECORD_BYTES: Final = 256
_RECORD: Final = re.compile(rb"leto-archive-folder 1 ([0-9a-f]{8}) (\{.*\}) *\n")


@attrs.frozen(kw_only=True)
class FolderRecord:
    """The description of one node's folder.

    Attributes:
        retention_ms: The retention period of the node that writes the folder.
        predecessor_id: The cluster from which this one was split or restored; 0 if none is known.
        complete_until_ms: Every write that was acknowledged before this Unix time is among the
            entries up to `complete_index`. An idle cluster has no entries that could show this.
        complete_index: An entry that the folder is known to have received.
    """

    retention_ms: int
    predecessor_id: int = 0
    complete_until_ms: int = 0
    complete_index: Index = 0


def encode_record(record: FolderRecord) -> bytes:
    """Encode a record, with its checksum."""
    fields = json.dumps(attrs.asdict(record)).encode()
    line = b"leto-archive-folder 1 %08x %b" % (crc32(fields), fields)
    return line.ljust(_RECORD_BYTES - 1) + b"\n"


def decode_record(content: bytes) -> FolderRecord | None:
    """Decode a record, or return None if it is damaged. Unknown fields are ignored."""
    match = _RECORD.fullmatch(content)
    if match is None or int(match[1], 16) != crc32(match[2]):
        return None
    fields = json.loads(match[2])
    return FolderRecord(**{name: fields[name] for name in attrs.fields_dict(FolderRecord)})
