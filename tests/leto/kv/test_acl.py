import pytest

from leto.kv.acl import command_level_of_rules, drop_unsupported_rules


@pytest.mark.parametrize(
    "rules,level",
    [
        ("on nopass ~* +@all -flushall +client|id", 2),
        ("+get +hexpire", 4),
        ("(~a* -httl)", 4),
        ("+script|show", 4),
        ("+nonsense", 2),
    ],
)
def test_rules_wait_until_every_node_knows_their_commands(rules, level):
    """An older node would refuse all rules of such a change, and have another user from then on."""
    assert level == command_level_of_rules(rules.encode().split())


def test_rules_about_what_no_node_can_run_are_left_out():
    rules = b"+get +debug -memory|doctor".split()

    assert (b"+get",) == drop_unsupported_rules(rules, 3)
    assert (b"+get", b"-memory|doctor") == drop_unsupported_rules(rules, 4)
