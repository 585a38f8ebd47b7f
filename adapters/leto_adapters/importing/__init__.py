"""The implementation of `leto import`, which copies data from Redis into a cluster.

Modules, in reading order:

- `target` writes to the cluster, through one `shard_writer` for each shard. `report` prints
  progress and skipped keys, and `scratch` creates temporary files.
- `dumps` turns RDB contents into commands, and `writes` translates replicated commands.
- `files` and `load_files` import RDB and append-only files.
- `servers` discovers and pauses the source servers, and `replies` checks their reply types.
- `keys` copies a running server key by key, and reads large streams with `stream_pages`.
- `users` and `settings` copy its configuration.
- `follow` replicates from running servers until the switchover. Each server is a `source`, which
  receives over a `psync` link into a `spool` file. `sentinels` guards against a failover during the
  switchover.
"""
