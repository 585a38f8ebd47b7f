"""Random walks: many short runs of one layer of Leto, with tiny limits and a reckless operator.

A walk is a list of steps, drawn from a seed. Each seed enables only some kinds of action, so that
those meet often (swarm testing). A few general rules judge every step.

- `scenario`: a walk's input, which can be saved, replayed and shrunk.
- `walk`: the base class of all walks.
- `cluster_walk`: the steps and faults that the walks over cores and servers share.
- `eviction`: the settings for eviction, and the rules for evicted keys.
- `server`: the walk over whole servers.
- `connections`: the walk over the state of client connections.
- `disaster`: the walk in which whole shards are lost and restored.
- `raft`, `wal`, `kv`, `sessions`: the walks over the Raft core, the write-ahead log, the key-value
  machine, and sessions with replicated objects.

To add a walk, subclass `walk.Walk`, and list the class in `leto_sim.levels`.
"""
