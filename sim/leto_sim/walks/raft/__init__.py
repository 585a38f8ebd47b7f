"""The walk over Raft cores.

- `walk`: the requests and faults.
- `membership`: the reckless operator.
- `ending`: what the cluster must achieve once it is healed.
"""
