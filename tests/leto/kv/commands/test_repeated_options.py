"""A parser must not copy the rest of a request for each option, which takes quadratic time."""

import pytest

from leto.control_commands import level_command
from leto.kv import KeyValueMachine
from leto.kv.commands.table import all_commands
from leto.levels import COMMAND_LEVEL
from tests.support.declared_requests import fill_in, repeated_options

pytestmark = [pytest.mark.extended, pytest.mark.plain]

REPETITIONS = 200


class CountingRequest(tuple):
    """A request that counts the arguments which are copied out of it and out of its slices."""

    __slots__ = ()
    copied_count = 0

    def __getitem__(self, index):
        result = super().__getitem__(index)
        if not isinstance(index, slice):
            return result
        CountingRequest.copied_count += len(result)
        return CountingRequest(result)


def test_repeating_an_option_causes_no_repeated_copies():
    machine, quadratic = KeyValueMachine(), set()
    machine.apply(level_command(COMMAND_LEVEL), 1)
    machine.apply(tuple(b"XGROUP CREATE stream 1 0 MKSTREAM".split()), 1)
    for command in [each for each in all_commands() if each.runs_in_machine]:
        key = "stream" if command.group == "stream" else "key"
        for words in repeated_options(command, REPETITIONS):
            request = CountingRequest(fill_in(words, [key] * len(words)))
            CountingRequest.copied_count = 0

            machine.fork().apply(request, 1)

            if CountingRequest.copied_count > 10 * len(request):
                quadratic.add(command.name)

    assert set() == quadratic
