"""Effects replication: one node runs a command, and all nodes apply the changes that it has made.

- `formats` defines those changes as plain data.
- `draft` runs a command on a private copy of the machine. The collections of that copy, in
  `draft_contents` and `draft_lists`, remember what the command has replaced (`journal`).
- `differences` turns that into changes. It matches sequences with `alignment`, and
  rejects what `default_factories` finds.
- `application` makes the changes, and `translation` rewrites them for another version's types.
"""
