import math

from hypothesis import given
from hypothesis import strategies as st

from leto.kv.storage.indexed_scores import IndexedScores
from leto.kv.storage.packed_scores import PackedScores, pack_scores
from leto.kv.storage.prng import Prng
from leto.steps import run_steps

MEMBERS = [b"", b"a", b"b", b"ab", b"aa", b"ba", b"\0"]
SCORES = [-math.inf, -0.0, 0.0, 1.0, 2.5, math.inf]
CHANGES = st.lists(
    st.one_of(
        *[st.tuples(st.just("set"), st.sampled_from(MEMBERS), st.sampled_from(SCORES))] * 2,
        st.tuples(st.just("remove"), st.sampled_from(MEMBERS)),
        st.tuples(st.just("pop_ranks"), st.integers(0, 2), st.integers(2, 4)),
    ),
    max_size=20,
)


def observe(scores):
    """Return everything that a command can see, as text, in which -0.0 differs from 0.0."""
    return repr(
        [
            list(scores.entries()),
            list(scores.ranked_entries(0, len(scores), reverse=True)),
            [
                (scores.score(name), scores.rank(name), scores.bisect_member(name))
                for name in MEMBERS
            ],
            [scores.count_below(score) for score in SCORES],
            [run_steps(scores.sample(count, Prng(count + 9))) for count in (-3, 1, 3)],
            [scores.scan(cursor, 1) for cursor in (0, 2**31, 2**32)],
        ]
    )


@given(CHANGES)
def test_packed_scores_behave_like_indexed_ones_and_their_copies_do_not_change(changes):
    packed, reference = PackedScores(), IndexedScores()
    for method, *arguments in changes:
        if method == "pop_ranks" and arguments[1] > len(reference):
            continue
        copy, entries_before = packed.copy(), list(reference.entries())

        assert getattr(reference, method)(*arguments) == getattr(packed, method)(*arguments)

        assert entries_before == list(copy.entries())
    assert observe(reference) == observe(packed) == observe(packed.unpack())
    assert observe(reference) == observe(pack_scores(list(reference.entries())))


def test_a_member_that_spells_several_members_is_not_found():
    assert pack_scores([(1.0, b"a"), (2.0, b"b")]).score(b"a\xffb") is None


def test_repeated_members_separators_and_large_sets_are_not_packed():
    entries = [(1.0, b"%d" % number) for number in range(128)]

    assert 127 == len(pack_scores(entries[:127]))
    assert pack_scores(entries) is None
    assert pack_scores([(1.0, b"a"), (2.0, b"a")]) is None
    assert pack_scores([(1.0, b"\xff")]) is None
    assert pack_scores([(1.0, bytes(5_000))]) is None
