"""What `leto import` does, by the way in which the data comes.

Reading order:

- `target` (the cluster that is written to), `report` (what people are told), `dumps` (how the keys of a
  dump are written), `writes` (how the writes of a redis-server are)
- `files` and `load_files`: files, read completely before the first write
- `servers` (which servers have the data, and how they stop writing) and their `replies`
- `keys` and `users`: a running server, asked for each
- `follow`: a cluster that follows servers until it takes over. Each is `source` over a `psync`; a `spool`
  keeps what it has sent. `sentinels` must not promote a replica meanwhile
"""
