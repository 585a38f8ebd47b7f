"""The grammar covers the table of commands."""

from random import Random

from leto.kv import COMMANDS, KeyValueMachine, command_for
from leto.resp import OK, ErrorReply
from leto_sim.workloads.redis_grammar import RequestGenerator, load_syntaxes

NOW_MS = 1_700_000_000_000


def test_each_command_of_the_table_is_sent_and_does_something():
    words, machine = RequestGenerator(Random(1), lambda: NOW_MS, (b"",)), KeyValueMachine()
    done = {form.name for form in load_syntaxes() if form.is_always_rejected}
    for _ in range(30):
        for form in [form for form in load_syntaxes() if not form.disturbs_others]:
            request = words.draw_request(form)
            command = command_for(request)
            if isinstance(command, ErrorReply):
                continue  # arguments that make no sense
            reply = machine.apply(request, NOW_MS) if command.runs_in_machine else OK
            if not isinstance(reply, ErrorReply):
                done.add(form.name)
            if form.name == "dump" and reply is not None:
                words.values_from_replies["dump"] = reply

    assert {command.name for command in COMMANDS} - done <= {
        "swapdb",
        "flushall",
        "flushdb",
        "holdexpiry",
    }
