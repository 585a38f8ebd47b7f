"""The shortcut of a codec gives what its round trip gives, for valid and invalid values."""

from dataclasses import dataclass
from typing import Any

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.levels import PYDANTIC_LEVEL
from leto.replicated import NotPlain
from leto.replicated.direct_copies import direct_copier
from leto.replicated.values import codec_of


@attrs.frozen
class Item:
    price: float
    note: str | None


@dataclass(frozen=True)
class Cart:
    items: list[Item]


TYPES = [tuple[int, str], tuple[float, bool, int], tuple[int, ...], dict[int, list[float]], Cart]
ANYTHING = st.recursive(
    st.sampled_from([None, True, 1, 1 << 9_000, -0.0, float("nan"), "\ud83d\ude00", b"a"]),
    lambda part: (
        st.lists(part, max_size=2)
        | st.tuples(part, part)
        | st.builds(Item, part, part)
        | st.builds(Cart, part)
    ),
    max_leaves=4,
)


def outcome(codec, value):
    try:
        return ascii([codec.encode(value), codec.normalize(value)])
    except NotPlain as error:
        return str(error)


@pytest.mark.extended
@pytest.mark.parametrize("annotation", [*TYPES, list[Any]], ids=str)
@given(data=st.data())
def test_the_result_is_that_of_a_level_without_the_shortcut(annotation, data):
    value = data.draw(ANYTHING | st.from_type(annotation if annotation in TYPES else list[int]))

    assert direct_copier(annotation) is not None
    assert outcome(codec_of(annotation, PYDANTIC_LEVEL), value) == outcome(
        codec_of(annotation), value
    )


class Doubling:
    def __get__(self, record, _owner):
        return 0 if record is None else vars(record)["doubled"]

    def __set__(self, record, value):
        vars(record)["doubled"] = 2 * value


@dataclass(frozen=True)
class WithDescriptor:
    number: int = Doubling()


def test_a_record_whose_descriptor_changes_a_field_does_not_take_the_shortcut():
    expected = outcome(codec_of(WithDescriptor, PYDANTIC_LEVEL), WithDescriptor(1))

    assert expected == outcome(codec_of(WithDescriptor), WithDescriptor(1))


def test_an_ordinary_value_takes_the_shortcut():
    assert (1.5, "a") == direct_copier(tuple[float, str])((1.5, "a"))
