"""A host of a replicated table. It inserts each word of its input, and prints the whole table."""

import sys
from contextlib import suppress

from leto_adapters.database import NotCommitted, OutcomeUnknown, Unavailable, connect


def add(db, word):
    while True:
        with suppress(NotCommitted, OutcomeUnknown, Unavailable):
            db.execute("create table if not exists words (word primary key)")
            db.execute("insert or ignore into words values (?)", [word])
            return [row[0] for row in db.execute("select word from words order by word")]


def main(name, address, *peers):
    db = connect(
        name,
        address=address,
        peers=peers,
        secret="s3cret",
        isolation_level=None,
        cluster_timeout=600,
    )
    for line in sys.stdin:
        print(*add(db, line.strip()), flush=True)  # noqa: T201


if __name__ == "__main__":
    main(*sys.argv[1:])
