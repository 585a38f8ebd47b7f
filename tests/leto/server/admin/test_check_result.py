"""How the result of a consistency check is shown to operators."""

from leto.server.admin.check_result import CheckResult, DivergedNode


def test_key_names_are_escaped():
    node = DivergedNode(node_id=1, name="n1", consecutive_count=1)
    result = CheckResult(unix_ms=0, diverged_nodes=(node,), keys=(b"k\x1b[2J\nforged", b"a"))

    assert r'n1 differs: keys "k\x1b[2J\x0aforged" a' == str(result)
