"""Where the data is: values by key in sixteen databases, and time.

Reading order: `keyspace`, `databases`, `collection` (what values of many elements have in common), `buckets`
(where hashes and sets keep theirs), `chunked_list` (the same for lists), `cow_sorted_list` (for sorted sets), `undo`,
`snapshot` (all of it as bytes), `frozen_state` (the same, for nodes to compare), `prng`,
`admission` (which writes a script may do while memory or a disk is full).
"""
