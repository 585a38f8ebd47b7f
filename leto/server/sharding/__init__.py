"""Sharding: this node's part in a store whose hash slots are spread over several Raft groups.

`leto.kv.sharding` keeps the replicated shard map, and rejects requests for other shards' keys when
they are applied. This package does everything around that.

Reading order:
- `split` is the leader's procedure for splitting its shard, and `split_point` finds the slot at
  which to split.
- `gossip` exchanges shard maps with the other shards. It uses a `connection` to each, and receives
  a `gossip_report`.
- `meet` puts restored shards into service, with the checks of `meet_plan`. `silence` is the
  evidence that a shard is lost. `restored_log` builds the log with which a restored shard starts.
- `foreign_nodes` notices other clusters at a shard's addresses, and `fence` keeps this node from
  serving keys that another shard may own. `replaced_shards` notifies the nodes that this shard has
  replaced.
- `redirect` decides which shard serves a request, and `proxy` relays requests to that shard.
- `request_router` chooses between this shard, the proxy and several shards. `log_requests` looks
  into requests for it, and `one_shard_features` lists what it rejects.
- `proxy` runs on `calls` (and `blocking_call`), which retry along `routes`. `inbound` is its other
  end, and `remote_deadline` limits how late a write is applied there. `scatter` merges the replies
  of several shards. `proxied_scripts` keeps the scripts that the proxy has passed on.
- `relay` passes Pub/Sub messages to the other shards, with a `relay_queue` for each.
  `relay_receiver` is its other end, and `relay_stats` counts and logs the losses.
- `shared_state` keeps users, functions and settings equal in all shards, and `shared_changes`
  serves the commands that change them.
- `manager` wires these parts together and serves their commands. `info` provides INFO fields and
  health warnings.
"""
