"""The walk that checks what Raft cores cost, in bytes and in outages.

- `walk`: the steps, none of which takes away a healthy quorum.
- `writer`: the steady load, which notices outages.
- `machine`: a state machine with large snapshots.
"""
