"""A cluster that has divided: this node's part in a store that several groups of nodes share.

`leto.kv.groups` has the table of groups, and refuses requests for other groups' keys when the log is applied. This folder does
everything around that. Reading order:

- `division` (the leader divides its group, waits for the new one, and deletes the keys that it has given away), `weighing`
  (where to divide)
- `neighbours` (what this node hears from the other groups), by means of a `connection` and their `report`s
- `directing` (which group serves a client's request), `passing` (requests that this node passes on to that group)
- `groups` joins these parts and serves their commands; `description` writes INFO and the warnings
"""
