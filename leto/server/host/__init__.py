"""What a node needs before it has a log: time, connections, its disk, and links to other nodes.

Reading order: `turn` (the call under way), `timers` (later calls), `background` (long jobs in steps), `connection_table`
(connections), `disk_queue` (disk jobs in order), `disk_space` and `disk_forecast` (is there room on the disk), `randomness` and
`secret` (the cluster's); `host` holds all of them.
Links: `identity` (this node), `link` (one stream), `dialer` (when a member is dialled), `links` (one to each peer),
`client_addresses` and `peer_versions` (what a peer has said of itself), `shared_port` (nodes and clients on one port).
"""
