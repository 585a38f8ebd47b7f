"""How the result of a consistency check is shown to operators."""

from leto.server.admin.check_result import CheckResult, DivergedNode
from leto_adapters.http.status_document import StatusHistory, build_status_document


def test_key_names_are_escaped():
    node = DivergedNode(node_id=1, name="n1", consecutive_count=1)
    result = CheckResult(unix_ms=0, diverged_nodes=(node,), keys=(b"k\x1b[2J\nforged", b"a"))

    assert r'n1 differs: keys "k\x1b[2J\x0aforged" a' == str(result)


def test_the_http_port_does_not_show_the_names_of_keys(world):
    status = world.founded().server.status
    diverged = (DivergedNode(node_id=2, name="n2", consecutive_count=1),)
    status.last_check_result = CheckResult(unix_ms=1, diverged_nodes=diverged, keys=(b"token:7",))

    document = str(build_status_document(status, StatusHistory(status)))

    assert "n2 differs" in document
    assert "token:7" not in document
