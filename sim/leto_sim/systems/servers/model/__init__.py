"""Redis clients whose replies are compared with a reference model of the committed log.

- `connection`: a client's connection, and the rules for any reply.
- `operations`: the commands that clients send, and the ways to wrap them.
- `logs`: the committed log of each shard.
- `reference`: the model that predicts each reply. `true_clock` bounds the log's time.
- `client`, `clients`: the rules for one client's replies, and for all clients in the end.
- `paced_clients`: the same clients in a run with a timed plan.
- `queue`: the rules for blocking pops.
- `backup`: the rules for backups.
- `one_store`: checks that several shards behave like one store.
"""
