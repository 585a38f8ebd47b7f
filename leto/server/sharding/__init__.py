"""A cluster that has divided: this node's part in a store that several groups of nodes share.

`leto.kv.sharding` has the table of groups, and refuses requests for other groups' keys when the log is applied. This folder does
everything around that. Reading order:

- `split` (the leader divides its group, waits for the new one, and deletes the keys that it has given away), `split_point`
  (where to divide)
- `gossip` (what this node hears from the other groups), by means of a `connection` and their `gossip_report`s
- `redirect` (which group serves a client's request), `proxy` (requests that this node passes on to that group)
- `manager` joins these parts and serves their commands; `info` writes INFO and the warnings
"""
