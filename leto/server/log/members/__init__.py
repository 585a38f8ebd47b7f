"""Which nodes are members of the cluster, and how one becomes a member.

Reading order: `membership` (JOIN, LEAVE and other changes, at the leader), `address_changes` (new addresses of members),
`own_membership` (whether this node is a member), `joiner` (how a blank node asks to be admitted, with `probe`),
`bootstrap` (which of several blank nodes founds their cluster), `discovery` (how a member finds the others again),
`cluster_mismatch` (a second cluster that was founded by accident), `takeover` (lets this node lead in place of one with an
earlier release).
"""
