"""The check of scripts at the server level."""

import pytest

from leto.control_commands import DATABASE, LEVEL
from leto.kv import KeyValueMachine
from leto.kv.script_effects import ScriptEffects
from leto.levels import COMMAND_LEVEL
from leto.resp import encode_requests
from leto.steps import run_steps
from leto_sim.systems.servers.checks.server_log import ReferenceKeyValueMachine
from leto_sim.world.result import PropertyViolated

SCRIPT = (b"EVAL", b"return {ARGV[1], redis.call('INCR', 'n')}", b"0", b"<script.0>")


@pytest.mark.parametrize("count_before,is_right", [(0, True), (1, False)])
def test_a_script_is_run_again_on_the_state_at_its_place(count_before, is_right):
    """The leader ran it on a state that has another number."""
    leader, fold = KeyValueMachine(), ReferenceKeyValueMachine({b"<script.0>": SCRIPT})
    level = (DATABASE, b"0", LEVEL, b"%d" % COMMAND_LEVEL)
    for machine in (leader, fold.state_machine):
        machine.apply(level, 0)
    for _ in range(count_before):
        leader.apply((b"INCR", b"n"), 0)
    decided = run_steps(ScriptEffects(leader, 5, 10_000).rewrite_requests([SCRIPT]))
    command = b"\x01" + (5).to_bytes(8, "big") + encode_requests(decided)

    if is_right:
        fold.apply(command)
    else:
        with pytest.raises(PropertyViolated, match="rerun at its log index"):
            fold.apply(command)
