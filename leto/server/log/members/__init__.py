"""Cluster membership: bootstrapping, joining, leaving and address changes.

A *blank* node is one that has no Raft configuration yet.

Suggested reading order: `membership` (JOIN, LEAVE and other changes on the leader), with
`remaining_quorum` (which changes must wait), `address_changes` (members that have moved),
`own_membership` (this node's own status), `joiner`
(how a blank node joins, using `probe`), `bootstrap` (which of several blank nodes creates the
cluster), `founding` (how that node waits for a second voter), `discovery` (how a member finds peers
that have moved), `hint_search` (how it finds them while DNS is outdated), `cluster_mismatch` (a
second cluster created by accident), `split_brain` (a second one created by a forced recovery), and
`exclusion` (how the nodes that such a recovery has left out remember it).
"""
