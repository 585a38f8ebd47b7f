"""Raft as a state machine: events in, actions out, no I/O (sans-IO).

Reading order: `types`, `entries`, `configuration`, `messages`, `events`, `traces`,
`actions`, `config`, `errors` say what there is; `log`, `write_queue`, `progress`, `read_queue`,
`snapshot_state`, `roles`, `state` hold it; `dispatch`, `role_changes`, `log_updates`,
`election`, `replication`, `commitment`, `snapshots`, `snapshot_sending`,
`snapshot_receiving`, `membership`, `transfer`, `reads`, `leases`, `forced_recovery`, `split`,
`fail_stop` are the rules; `boot` is the beginning, `node` the door, `status` the window.
"""

from leto.raft.config import Config
from leto.raft.entries import Restored
from leto.raft.node import Node

__all__ = ["Config", "Node", "Restored"]
