"""The frozen state that nodes compare."""

from leto.kv import KeyValueMachine
from leto.steps import ELEMENTS_PER_STEP


def test_the_digest_of_many_sessions_takes_a_few_steps():
    machine = KeyValueMachine()
    machine.apply((b"SET", b"a", b"1"), 1)
    for _ in range(3 * ELEMENTS_PER_STEP):
        machine.session_table().register()

    assert 3 <= len(list(machine.freeze().digests())) <= 10
