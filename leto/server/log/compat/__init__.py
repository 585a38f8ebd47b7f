"""The log's support for peers that run an old release, during a rolling upgrade.

- `level_switch` raises the command level under an old leader, which does not do so for followers.
- `takeover` takes leadership from an old leader, which cannot accept forwarded batches.
- `unticketed_batches` writes and recognises log entries in the format that old nodes read.
"""
