"""The table of the thresholds in Leto's modules that a run can shrink.

Many thresholds are not settings, because no operator should change them: what counts as long work,
the size of a chunk, the capacity of a table. A run replaces them with tiny values, so that tiny
inputs reach the code behind them.

Scenario files store the names on the left, so those never change. When you rename or move a
constant, change only the right side.
"""

from collections.abc import Mapping
from typing import Final

CONSTANTS: Final[Mapping[str, str]] = {
    "DIRECT_VALUES_MAX": "leto.kv.lua.lupa_loader:DIRECT_VALUES_MAX",
    "RDB_CHUNK_BYTES": "leto.kv.rdb.values:CHUNK_BYTES",
    "RDB_CHUNK_PARTS_MAX": "leto.kv.rdb.writer:_PARTS_MAX",
    "TRANSACTION_CHUNK_BYTES": "leto.kv.requests.transactions:CHUNK_BYTES",
    "SCRIPT_ARGS_PER_STEP": "leto.kv.script_recording:_ARGS_PER_STEP",
    "WRITES_AT_ONCE_BYTES": "leto.kv.script_recording:_WRITES_AT_ONCE_BYTES",
    "BUCKET_SIZE": "leto.kv.storage.buckets:BUCKET_SIZE",
    "CHUNK_LENGTH": "leto.kv.storage.chunked_list:CHUNK_LENGTH",
    "DELETE_BATCH_KEYS": "leto.kv.storage.databases:_DELETE_BATCH_KEYS",
    "ELEMENTS_FREED_AT_ONCE": "leto.kv.storage.keyspace:_ELEMENTS_FREED_AT_ONCE",
    "EXPIRED_KEYS_PER_SWEEP": "leto.kv.storage.keyspace:_KEYS_PER_SWEEP",
    "FREED_ELEMENTS_PER_STEP": "leto.kv.storage.lazy_free:_ELEMENTS_PER_STEP",
    "WORK_PER_STEP": "leto.kv.storage.meter:WORK_PER_STEP",
    "PACKED_DICT_BYTES_MAX": "leto.kv.storage.packed_dict:PACKED_DICT_BYTES_MAX",
    "PACKED_MEMBERS_BYTES_MAX": "leto.kv.storage.packed_scores:PACKED_MEMBERS_BYTES_MAX",
    "SNAPSHOT_CHUNK_PARTS_MAX": "leto.kv.storage.snapshot:_PARTS_MAX",
    "TRANSACTION_REQUESTS_PER_STEP": "leto.kv.transactions:_REQUESTS_PER_STEP",
    "MERGED_PER_STEP": "leto.kv.types.hyperloglog:_MERGED_PER_STEP",
    "POPPED_MAX": "leto.kv.types.lists:_POPPED_MAX",
    "SCANNED_PER_STEP": "leto.kv.types.lists:_SCANNED_PER_STEP",
    "BLOCK_RECORDS": "leto.kv.types.streams.records:_BLOCK_RECORDS",
    "LAG_THRESHOLD_ENTRIES": "leto.raft.replication:_LAG_THRESHOLD_ENTRIES",
    "FIRST_CHUNK_BYTES": "leto.raft.snapshot_sending:FIRST_CHUNK_BYTES",
    "HEARTBEATS_BEFORE_RESENDING": "leto.raft.snapshot_sending:HEARTBEATS_BEFORE_RESENDING",
    "HAND_BACK_DOUBLINGS_MAX": "leto.raft.hand_back_delays:DOUBLINGS_MAX",
    "DELAYED_MESSAGES_MAX": "leto.raft.write_queue:DELAYED_MESSAGES_MAX",
    "FIELD_CHUNK_BYTES": "leto.replicated.collection_types:CHUNK_BYTES",
    "FIELD_CHUNK_ELEMENTS": "leto.replicated.collection_types:CHUNK_ELEMENTS",
    "WINDOW_BYTES": "leto.resp.length_headers:WINDOW_BYTES",
    "WINDOWED_ARGUMENTS_MIN": "leto.resp.requests:_WINDOWED_ARGUMENTS_MIN",
    "LONG_BYTES": "leto.ropes:LONG_BYTES",
    "ACCOUNTING_THRESHOLD_BYTES": "leto.server.clients.connections:_ACCOUNTING_THRESHOLD_BYTES",
    "LARGE_REQUEST_BYTES": "leto.server.clients.connections:_LARGE_REQUEST_BYTES",
    "LARGE_REPLY_BYTES": "leto.server.clients.reply_queue:_LARGE_REPLY_BYTES",
    "STEP_PAUSE_US": "leto.server.host.background:_STEP_PAUSE_US",
    "SNAPSHOT_REQUEST_INTERVAL_US": "leto.server.host.disk_space:SNAPSHOT_REQUEST_INTERVAL_US",
    "CANCELLED_ENTRIES_MAX": "leto.server.host.timers:CANCELLED_ENTRIES_MAX",
    "USAGE_REPORT_INTERVAL_US": "leto.server.keys.eviction:_USAGE_REPORT_INTERVAL_US",
    "CHANGED_KEYS_PER_STEP": "leto.server.keys.usage_tracker:_CHANGED_KEYS_PER_STEP",
    "SCANNED_KEYS_PER_STEP": "leto.server.keys.usage_tracker:_SCANNED_KEYS_PER_STEP",
    "VICTIMS_PER_COMMAND": "leto.server.keys.victims:_VICTIMS_PER_COMMAND",
    "VICTIMS_PER_ROUND_MAX": "leto.server.keys.victims:_VICTIMS_PER_ROUND_MAX",
    "LEADER_FULL_BACKOFF_US": "leto.server.log.admission:_LEADER_FULL_BACKOFF_US",
    "APPLIED_ARGS_PER_STEP": "leto.server.log.applier:_ARGS_PER_STEP",
    "APPEND_TIMEOUT_MS": "leto.server.log.batches:APPEND_TIMEOUT_MS",
    "COMPLETED_KEPT_MAX": "leto.server.log.deadlines:COMPLETED_KEPT_MAX",
    "PARSE_CHUNK_BYTES": "leto.server.log.entries:PARSE_CHUNK_BYTES",
    "SKEW_GRACE_US": "leto.server.log.log_clock:_SKEW_GRACE_US",
    "PROBE_RETRY_US": "leto.server.log.members.address_changes:_PROBE_RETRY_US",
    "GONE_AFTER_US": "leto.server.log.members.cluster_mismatch:_GONE_AFTER_US",
    "OTHER_CLUSTER_PROBE_INTERVAL_US": "leto.server.log.members.cluster_mismatch:_PROBE_INTERVAL_US",
    "IDLE_INTERVAL_US": "leto.server.log.members.discovery:_IDLE_INTERVAL_US",
    "URGENT_INTERVAL_US": "leto.server.log.members.discovery:_URGENT_INTERVAL_US",
    "PROMOTION_WAIT_US": "leto.server.log.members.membership:_PROMOTION_WAIT_US",
    "EXIT_DELAY_US": "leto.server.log.members.own_membership:_EXIT_DELAY_US",
    "REPLY_CHUNK_BYTES": "leto.server.log.pending:REPLY_CHUNK_BYTES",
    "FILE_CHECK_INTERVAL_US": "leto.server.log.repair.file_check:FILE_CHECK_INTERVAL_US",
    "FILE_CHECK_PAUSE_US": "leto.server.log.repair.file_check:FILE_CHECK_PAUSE_US",
    "FILE_CHECK_READ_BYTES": "leto.server.log.repair.file_check:FILE_CHECK_READ_BYTES",
    "REPAIR_POLL_INTERVAL_US": "leto.server.log.repair.repairer:REPAIR_POLL_INTERVAL_US",
    "RESTORED_BYTES_PER_TURN": "leto.server.log.storage:RESTORED_BYTES_PER_TURN",
    "DELTA_BASES_BYTES_MAX": "leto.server.program.effects.delta_encoder:BASES_BYTES_MAX",
    "DELTA_BASES_TTL_MS": "leto.server.program.effects.delta_encoder:BASES_TTL_MS",
    "DELTA_MATCH_BYTES_MIN": "leto.server.program.effects.delta_encoder:MATCH_BYTES_MIN",
    "DELTA_VALUE_BYTES_MIN": "leto.server.program.effects.delta_encoder:VALUE_BYTES_MIN",
    "COMMANDS_MIN": "leto.server.program.rollback:COMMANDS_MIN",
    "REQUESTS_PER_STEP": "leto.server.program.session_machine:REQUESTS_PER_STEP",
    "LEADER_CHECK_INTERVAL_US": "leto.server.sharding.blocking_call:_LEADER_CHECK_INTERVAL_US",
    "GOSSIP_INTERVAL_US": "leto.server.sharding.gossip:_GOSSIP_INTERVAL_US",
    "SHARED_STATE_POLL_INTERVAL_US": "leto.server.sharding.shared_state:_POLL_INTERVAL_US",
    "DRAIN_MAX_US": "leto.server.sharding.split:_DRAIN_MAX_US",
    "DRAIN_US": "leto.server.sharding.split:_DRAIN_US",
    "MOVED_KEYS_PER_SWEEP": "leto.server.sharding.split:_KEYS_PER_SWEEP",
    "SPLIT_POLL_INTERVAL_US": "leto.server.sharding.split:_POLL_INTERVAL_US",
    "NAMES_MAX": "leto.sessions.idempotency_keys:NAMES_MAX",
    "NAME_TTL_MS": "leto.sessions.idempotency_keys:NAME_TTL_MS",
    "COMMANDS_IN_FLIGHT_MAX": "leto.sessions.table:COMMANDS_IN_FLIGHT_MAX",
    "SWEPT_SESSIONS_MAX": "leto.sessions.table:_SWEPT_SESSIONS_MAX",
    "ELEMENTS_AT_ONCE": "leto.steps:ELEMENTS_AT_ONCE",
    "ELEMENTS_PER_STEP": "leto.steps:ELEMENTS_PER_STEP",
    "SORTED_AT_ONCE": "leto.steps:_SORTED_AT_ONCE",
    "INDEX_INTERVAL_BYTES": "leto.wal.entry_reader:INDEX_INTERVAL_BYTES",
    "ROLL_MIN_BYTES": "leto.wal.log:_ROLL_MIN_BYTES",
    "TRANSFERS_MAX": "leto.wal.snapshot_verifier:TRANSFERS_MAX",
}
"""The `module:constant` that each limit replaces, by the limit's name."""

_RENAMED: Final = {
    "_ELEMENTS_PER_STEP": "FREED_ELEMENTS_PER_STEP",
    "_REQUESTS_PER_STEP": "TRANSACTION_REQUESTS_PER_STEP",
}


def current_limit_name(name: str) -> str:
    """Return the table's name for a limit in an older file, which used the constant's name."""
    return _RENAMED.get(name) or name.removeprefix("_")
