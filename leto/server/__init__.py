"""A whole Leto node, sans-IO: `Server` takes facts and gives orders.

A node has three layers, and each knows only those below it:

- the doors, through which others use the log: `clients` (their connections), `admin` (questions and orders
  for the node itself), `keys` (requests for keys and values), `sharding` (the other groups of a cluster that has
  divided), `program` (the program around the node)
- `log`: one replicated log, from a request to its result
- `host`: time, connections, the disk, and links to other nodes

`server` chooses the doors, `server_loop` joins all three layers, and `world` is the boundary to everything outside.
`settings` are the operator's decisions, of which some are `runtime_config`; `addresses` parses hosts and ports.
"""

from leto.server.server import Server
from leto.server.settings import InvalidSettings, Limits, ReadMode, Settings, WriteMode

__all__ = ["InvalidSettings", "Limits", "ReadMode", "Server", "Settings", "WriteMode"]
