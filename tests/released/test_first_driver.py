"""A driver that stores its log as the first release's example did keeps working."""

from leto.raft.actions import Compact, Write
from leto.raft.entries import HardState
from leto.raft.types import BEFORE_LOG
from leto.wal import Identity, Recovery, create_log


def test_the_log_has_the_methods_that_the_example_calls():
    empty, identity = Recovery([], chunk_bytes=4096).outcome, Identity(node_id=1, name="a")
    old, new = create_log(empty, identity).log, create_log(empty, identity).log
    write, compact = Write(seq=1, hard_state=HardState(1)), Compact(BEFORE_LOG, BEFORE_LOG)

    assert new.operations_for(write) == old.steps_for(write)
    assert new.operations_for_compaction(compact) == old.steps_for_compaction(compact)
