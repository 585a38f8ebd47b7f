"""The ledger of the failover benchmark reports each violation, and no false ones."""

import pytest

from benchmarks.support.ledger import Found, Ledger, RequestOutcome, merged, value_of, violations

LEDGER = Ledger(
    {"a": RequestOutcome.ACKNOWLEDGED, "r": RequestOutcome.REFUSED, "u": RequestOutcome.UNKNOWN}
)


def found(node, *names, keys=None):
    values = {name: value_of(name) for name in names}
    return Found(node=node, values=values, keys=len(names) if keys is None else keys)


@pytest.mark.parametrize("names", [("a",), ("a", "u")])
def test_a_write_of_unknown_fate_may_be_there_or_not(names):
    sentences = violations(LEDGER, [found("id1", *names), found("id2", *names)])

    assert [] == sentences


@pytest.mark.parametrize(
    "founds, sentence",
    [
        ([found("id1", "u")], "id1 lacks acknowledged writes: 1 keys, such as a"),
        ([found("id1", "a", "r")], "id1 holds rejected writes: 1 keys, such as r"),
        (
            [found("id1", "a", keys=2)],
            "id1 counts 2 keys, but only 1 of them came from the writers",
        ),
        (
            [found("id1", "a"), found("id2", "a", "u")],
            "id1 and id2 differ about: 1 keys, such as u",
        ),
        (
            [Found(node="id1", values={"a": "another"}, keys=1)],
            "id1 holds values that were never written: 1 keys, such as a",
        ),
    ],
)
def test_each_broken_rule_is_found(founds, sentence):
    sentences = violations(LEDGER, founds)

    assert [sentence] == sentences


def test_every_node_is_judged_not_only_the_first():
    sentences = violations(LEDGER, [found("id1", "a"), found("id2")])

    assert "id2 lacks acknowledged writes: 1 keys, such as a" in sentences


def test_ledgers_of_several_writers_add_up():
    together = merged(
        [Ledger({"x": RequestOutcome.ACKNOWLEDGED}), Ledger({"y": RequestOutcome.ACKNOWLEDGED})]
    )

    assert 2 == together.count(RequestOutcome.ACKNOWLEDGED)
