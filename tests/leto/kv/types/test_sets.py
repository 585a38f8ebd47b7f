import pytest

from leto.kv import KeyValueMachine

SORTED = [b"-7", b"3", b"4", b"5", b"100"]


def members(machine, request):
    reply = machine.read(tuple(request.split()), 0)
    return list(reply[1] if isinstance(reply, tuple) else reply.members)


@pytest.mark.parametrize(
    "request_", [b"SMEMBERS s", b"SSCAN s 0", b"SUNION s t", b"SINTER s s", b"SDIFF s t"]
)
def test_a_few_integers_come_sorted(request_):
    """Redis keeps them so, and programs have come to rely on that."""
    machine = KeyValueMachine()
    machine.apply(tuple(b"SADD s 5 3 100 -7 4".split()), 0)

    assert SORTED == members(machine, request_)


@pytest.mark.parametrize("other", [b"x", b"007", b"+1", b"1_0", b"-0", b"9" * 21])
def test_other_members_come_as_they_were_added(other):
    machine = KeyValueMachine()
    machine.apply((b"SADD", b"s", b"5", b"3", other), 0)

    assert [b"5", b"3", other] == members(machine, b"SMEMBERS s")
