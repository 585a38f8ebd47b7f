from leto.kv.types.sorted_sets.commands import SortedSet


def test_a_discarded_sorted_set_shrinks_by_the_smallest_count():
    sorted_set = SortedSet()
    sorted_set.set(b"member", 1.0)

    sorted_set.shrink(1)

    assert 0 == len(sorted_set)
