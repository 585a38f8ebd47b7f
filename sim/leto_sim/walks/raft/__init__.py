"""The walk over Raft cores.

- `walk`: the requests and faults.
- `membership`: the reckless operator.
- `old_copy`: a follower that has lost acknowledged entries.
- `ending`: what the cluster must achieve once it is healed.
"""
