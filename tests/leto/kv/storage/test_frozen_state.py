"""The frozen state that nodes compare."""

from leto.kv import KeyValueMachine
from leto.steps import ELEMENTS_PER_STEP, run_steps


def test_the_digest_of_many_sessions_takes_a_few_steps():
    machine = KeyValueMachine()
    machine.apply((b"SET", b"a", b"1"), 1)
    for _ in range(3 * ELEMENTS_PER_STEP):
        machine.session_table().register()

    assert 3 <= len(list(machine.freeze().digests())) <= 10


def test_the_expiry_time_zero_differs_from_none():
    expiring, lasting = machines = KeyValueMachine(), KeyValueMachine()
    for machine in machines:
        machine.apply((b"DATABASE", b"0", b"LEVEL", b"%d" % machine.newest_level), 1_000)
        machine.apply((b"HOLDEXPIRY", b"10000"), 1_000)
        machine.apply((b"SET", b"k", b"v", b"PX", b"5000"), 1_000)

    lasting.apply((b"PERSIST", b"k"), 1_000)
    expiring.apply((b"PEXPIREAT", b"k", b"0"), 1_000)

    assert run_steps(lasting.freeze().digests()) != run_steps(expiring.freeze().digests())
