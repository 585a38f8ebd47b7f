"""Redis's dumps: the files that redis-server keeps, and what DUMP gives.

Reading order:

- `reader` (a whole dump), `values` (each type in its forms), `streams`, `packed` (small values in
  one string), `input` (numbers and strings)
- `writer`, `output`
- `checksum`

Nothing here needs a whole dump in memory: it comes, and goes, in pieces.
"""

from leto.kv.rdb.input import MalformedRdb, RdbInput
from leto.kv.rdb.reader import (
    ChunkedCollection,
    Item,
    Key,
    Library,
    StringBatch,
    Unsupported,
    read_dump,
)
from leto.kv.rdb.writer import write_dump

__all__ = [
    "ChunkedCollection",
    "Input",
    "Item",
    "Key",
    "Library",
    "Malformed",
    "MalformedRdb",
    "Parts",
    "RdbInput",
    "StringBatch",
    "Strings",
    "Unsupported",
    "Untaken",
    "read_dump",
    "write_dump",
]


# Names from earlier releases.
Input = RdbInput
Malformed = MalformedRdb
Parts = ChunkedCollection
Strings = StringBatch
Untaken = Unsupported
