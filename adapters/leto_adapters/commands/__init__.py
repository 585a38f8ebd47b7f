"""The commands beside the server: `leto status`, `leto backup` and the like.

Each is the module of its name, with `main(arguments) -> int`, the exit code: 0 if all is well, 1 if
not, 2 for wrong arguments. It is imported when it is called. `status` asks every member of a cluster.
`backup` makes a file of all data, and `restore` a new cluster of that. `check` and `inspect` read the
data of a stopped node. `import` copies a redis-server (`leto_adapters.importing`), and `export` writes a file for one. `certs`
makes certificates. `divide` makes two groups of one, and `move` replaces a member.
They share `subcommand` (how they connect and complain), `shards` (how they find all groups), `backup_file` and `stored_node` (the data of a
node that does not run).
"""

from collections.abc import Mapping
from typing import Final

COMMANDS: Final[Mapping[str, str]] = {
    "status": "Show the members of a cluster and their problems.",
    "backup": "Write all data of a running cluster to a file.",
    "restore": "Create the data directory for the first node of a new cluster from a backup.",
    "divide": "Make some members a new group, which owns half of the data.",
    "move": "Replace a member of a group by a new node.",
    "import": "Copy all keys of a Redis server, or of its files, into a running cluster.",
    "export": "Write all keys of a running cluster to a dump.rdb for redis-server.",
    "check": "Check the data directory of a stopped node, or a backup.",
    "inspect": "Print the log of a stopped node.",
    "certs": "Create a CA, and certificates for nodes and clients.",
}
"""What each does, in the order in which a reader meets them."""
