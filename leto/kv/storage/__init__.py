"""Where the data is: values by key in sixteen databases, and time.

Reading order: `keyspace`, `databases`, `collection` (what values of many elements have in common), `buckets`
(where hashes and sets keep theirs), `runs` (the same for lists), `shared_order` (for sorted sets), `undo`,
`snapshot` (all of it as bytes), `content` (the same, for nodes to compare), `chance`,
`admission` (which writes a script may do while memory or a disk is full).
"""
