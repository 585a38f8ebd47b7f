"""The walk that checks what whole servers cost: in errors, in waiting time and in bytes.

- `walk`: the steps, none of which takes away a healthy quorum.
- `load`: the clients, with the rules for their replies.
- `mixed_load`: the clients of a step in which nothing justifies an error or a long wait.
- `sick_node`: the runs that compare a sick node with a dead one.
- `sick_shard`: the runs that compare a sick shard with a dead one.
- `busy_clients`: the clients whose rates those runs measure.
- `limits`: the settings and costs that a seed may choose.
"""
