"""The node of a host, which runs in one of the application's processes and serves all of them.

Modules, in reading order:

- `settings`: the arguments that describe a node
- `hosting`: the thread that runs the node, or waits to take it over from another process
- `protocol`: the requests of a connection to the node
- `service`: the node's side of those requests
- `link`: the connection's side
- `write_lock`: the lock at the leader, for which writers queue
"""
