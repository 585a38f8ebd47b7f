"""`leto recover` decides by codes, and reads sentences only from nodes that send none."""

from types import SimpleNamespace

import pytest

from leto.server.admin.error_codes import ErrorCode
from leto_adapters.recovery.nodes import find_running_nodes, parse_error_code

SENTENCES = (
    "two_clusters:TWO CLUSTERS: which one holds your data? id1 refuses writes until then.",
    "warning0:Only if all its nodes are permanently lost, send RAFT SPLIT CANCEL",
)


@pytest.mark.parametrize(
    "lines, facts",
    [
        (SENTENCES, (True, ("id2",))),
        (("conditions:two_clusters=not_serving", "split_can_be_cancelled:1"), (True, ("id2",))),
        (("conditions:two_clusters=problem", *SENTENCES), (False, ())),
    ],
)
def test_sentences_count_only_without_codes(lines, facts):
    info = "\r\n".join(["name:id1", "division_waits_for:id2", *lines]).encode()

    (node,), _ = find_running_nodes(
        SimpleNamespace(fetch_infos=lambda _: [info], unix_ms=int), ["a:1"], ()
    )

    assert facts == (node.rejects_writes, node.unserved_names)


@pytest.mark.parametrize(
    "message, code",
    [
        ("ERR a majority of the voters still seems to be running", ErrorCode.QUORUM_ALIVE),
        ("ERR a majority is still running [quorum_alive]", ErrorCode.QUORUM_ALIVE),
        ("ERR id2 is running and has a leader, so the majority is not lost", None),
    ],
)
def test_an_errors_code_outranks_its_words(message, code):
    assert code == parse_error_code(message)
