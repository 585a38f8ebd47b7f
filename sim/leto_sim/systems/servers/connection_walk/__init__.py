"""The random walk over the state of client connections, against a plain model of one Redis server.

`server-walk` sends few kinds of command, concurrently and during faults. This walk sends the
commands that depend on a connection's state, one pipeline at a time, so that it can predict every
reply, message and invalidation.

- `commands`: the requests that clients send.
- `client`: a connection, which compares what it receives with what the model expects.
- `database`: the model's keys, and which of them a command changes.
- `model`: the model of transactions, subscriptions, caches, blocked clients and users.
- `fuzzing`: the last phase, with concurrent requests whose replies are not predicted.
- `walk`: the actions.
"""
