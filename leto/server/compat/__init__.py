"""Support for peers that run an old release, during a rolling upgrade.

Nothing here is used once all members run a current release.

- `forwarded_commands` admits the writes that an old follower forwards as a client.
- `proxied_pops` puts a pop back at a shard whose nodes cannot do that for a proxy.

The log's own support for old peers is in `leto.server.log.compat`.
"""
