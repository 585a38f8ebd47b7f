"""Support for peers that run an old release, during a rolling upgrade.

Nothing here is used once all members run a current release.

- `forwarded_commands` admits the writes that an old follower forwards as a client.
- `level_switch` raises the command level under an old leader, which does not do so for followers.
- `proxied_pops` puts a pop back at a shard whose nodes cannot do that for a proxy.
- `takeover` takes leadership from an old leader, which cannot accept forwarded batches.
- `unticketed_batches` writes and recognises log entries in the format that old nodes read.

Each module belongs to the layer that calls it, and imports nothing from the layers above.
"""
