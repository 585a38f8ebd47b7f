"""Streams.

Reading order: `value` (entries, and groups of consumers), `commands` (XADD, XRANGE and their like), `producers`
(which entries are not added again), `xread` (XREAD), `consumer_groups` (XGROUP, XREADGROUP, XACK, XPENDING),
`claims` (XCLAIM, XAUTOCLAIM, XNACK), `info` (XINFO), `references` (XDELEX, XACKDEL), `records` (how snapshots
write them).
"""
