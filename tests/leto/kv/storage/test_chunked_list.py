import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.kv.storage import chunked_list as module
from leto.kv.storage.chunked_list import ChunkedList

ELEMENTS = st.lists(st.binary(max_size=2), max_size=9)
CHANGES = st.lists(
    st.tuples(
        st.sampled_from(["insert", "pop", "pop_many", "trim", "replace", "extend"]),
        st.floats(0, 1),
        ELEMENTS,
    ),
    max_size=60,
)


@pytest.fixture(autouse=True)
def short_runs(monkeypatch):
    monkeypatch.setattr(module, "CHUNK_LENGTH", 4)


def change(runs, model, changes):
    for name, where, elements in changes:
        index = round(where * len(model))
        if name == "extend":
            runs.extend(elements)
            model.extend(elements)
        elif name == "insert":
            for element in elements:
                runs.insert(index, element)
                model.insert(index, element)
        elif name == "trim":
            left = len(elements) % 2 == 0
            removed = slice(index) if left else slice(len(model) - index, None)
            assert sorted(model[removed]) == sorted(runs.trim(index, left=left))
            del model[removed]
        elif name == "pop_many" and index < len(model):
            indexes = range(index, -1, -1 - len(elements) % 3)[: 1 + len(elements)]
            assert [model.pop(each) for each in indexes] == runs.pop_many(indexes)
        elif index < len(model):
            index -= len(model) * (len(elements) % 2)  # from the end
            if name == "pop":
                assert model.pop(index) == runs.pop(index)
            else:
                element, model[index] = model[index], b"new"
                assert element == runs.replace(index, b"new")


@pytest.mark.plain
@given(CHANGES, CHANGES, CHANGES)
def test_elements_are_those_of_a_list_and_a_copy_does_not_change(before, after, copys):
    runs, model = ChunkedList(), []
    change(runs, model, before)
    copy, copied = runs.copy(), model.copy()
    change(runs, model, after)
    change(copy, copied, copys)

    for one, other in ((runs, model), (copy, copied)):
        assert other == list(one)
        assert other[::-1] == list(reversed(one))
        assert len(other) == len(one)
        assert other == [one.get(index) for index in range(len(other))]
        assert all(0 < len(run) <= 4 for run in one._chunks)
        for start in range(len(other)):
            for stop in range(start, len(other) + 1):
                assert other[start:stop] == list(one.iter_range(start, stop))


def test_what_was_taken_from_keeps_few_runs():
    runs = ChunkedList()
    runs.extend([b"%d" % number for number in range(1_000)])
    for index in range(999, 0, -1):
        if index % 10:
            runs.pop(index)

    assert 100 == len(runs)
    assert len(runs._chunks) < 100
