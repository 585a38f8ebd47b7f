"""Fault injection and cluster administration, shared by both simulation levels.

`plan` draws a schedule of faults from a seed, and `nemesis` injects them. `operator` is the
simulated administrator that changes the membership and recovers from the loss of a quorum.
`interpreter` has the faults that need no Raft, which simulated hosts share.
"""
