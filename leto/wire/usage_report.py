"""The message in which a node reports to its peers what eviction needs to know about it.

Nodes send it only while an eviction policy is set, which requires command level 7. See
`leto.server.keys.eviction`.
"""

from struct import Struct
from typing import Final

import attrs

from leto.wire.values import U32, U64, Parts, Reader, blob_parts, read_blob

_KEY_READS: Final = Struct(">BI")  # database index, number of reads


@attrs.frozen
class UsageReport:
    """The sender's memory limit, and the keys that its clients have read since its last report."""

    memory_max_bytes: int  # the sender's `maxmemory`, or 0 if it has none or does not know it yet
    reads: tuple[tuple[int, bytes, int], ...]  # database index, key and number of reads


def put_usage_report(report: UsageReport) -> Parts:
    """Encode a `UsageReport` as a frame body."""
    parts: Parts = [U64.pack(report.memory_max_bytes), U32.pack(len(report.reads))]
    for db_index, key, read_count in report.reads:
        parts += [_KEY_READS.pack(db_index, read_count), *blob_parts(key)]
    return parts


def read_usage_report(reader: Reader) -> UsageReport:
    """Decode a `UsageReport` from a frame body."""
    memory_max_bytes = reader.number(U64)
    reads: list[tuple[int, bytes, int]] = []
    for _ in range(reader.count(U32, _KEY_READS.size + U32.size)):
        db_index, read_count = reader.unpack(_KEY_READS)
        reads.append((db_index, read_blob(reader), read_count))
    return UsageReport(memory_max_bytes, tuple(reads))
