"""From `UNWRAPPED_TYPES_LEVEL` on, a wrapper around any part of a type changes nothing."""

import sys
from functools import reduce
from operator import or_
from pathlib import PurePosixPath
from random import Random
from typing import Any, get_args
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.control_commands import level_command
from leto.levels import EFFECTS_LEVEL, UNWRAPPED_TYPES_LEVEL
from leto.replicated import Machine, NotPlain, command
from leto.replicated.codec import origin_of
from leto.replicated.collection_types import collection_names
from leto.replicated.machine import walk_fields
from leto.replicated.tagged import is_union
from leto.replicated.values import codec_of
from leto.server.program.effects.requests import NOT_PREPARED
from leto_sim.systems.layers.sessions import object_operations, object_types
from leto_sim.systems.layers.sessions.object_operations import change, describe
from leto_sim.systems.layers.sessions.object_types import (
    draw_field_type,
    draw_value,
    draw_value_type,
    is_record,
)
from tests.leto.replicated.test_type_hints import app
from tests.support.programs import EffectsLog, restored
from tests.support.wrappers import WRAPPERS

RAISE_LEVEL = level_command(UNWRAPPED_TYPES_LEVEL)
CONTENT_TYPES = {}  # those of the records below, without wrappers


def respell(annotation, rng):
    """Return a type with wrappers around random parts, and the type to draw its values from."""
    written = plain = annotation
    if is_record(annotation):
        content, plain_content = respell(object_types.content_type(annotation), rng)
        written = plain = object_types._record_class(annotation.__name__, content)
        CONTENT_TYPES[plain] = plain_content
    elif arguments := get_args(annotation):
        pairs = [(each, each) if each is ... else respell(each, rng) for each in arguments]
        written, plain = (
            reduce(or_, parts) if is_union(annotation) else origin_of(annotation)[parts]
            for parts in zip(*pairs, strict=True)
        )
    while rng.random() < 0.4:
        written = rng.choice(WRAPPERS)(written)
    return written, plain


def content_type(cls):
    return CONTENT_TYPES.get(cls) or cls.__annotations__["content"]


def machine_class(written, plain, seed):
    def run(self, seed):
        return change(Random(seed), plain, self.data, lambda value: setattr(self, "data", value))

    run.__annotations__ = {"seed": int, "return": str}
    members = {"__annotations__": {"data": written}, "run": command(run)}
    members["data"] = draw_value(Random(seed), plain)
    return type("App", (Machine,), members, effects=True)


def observe(written, plain, seed):
    """Return the storage of a field, the answers of random changes, and each copy's content."""
    cls = machine_class(written, plain, seed)
    log, seen = EffectsLog(cls(), cls(), level=EFFECTS_LEVEL), []
    log.apply(RAISE_LEVEL)
    for number in range(12):
        try:
            seen.append(log.call("run", seed + number))
        except (LookupError, ValueError, NotPlain) as error:
            seen.append(type(error))
    nodes = [*log.nodes, restored(cls(), log.leader.snapshot(1 << 20))]
    [(_, _, field)] = walk_fields(log.leader.machine)
    return collection_names(field.stored_type), seen, [describe(n.machine.data) for n in nodes]


@pytest.mark.extended
@given(st.integers(0, 1 << 32))
def test_a_wrapped_type_has_the_same_storage_and_answers(seed):
    annotation = draw_field_type(rng := Random(seed))
    written, plain = respell(annotation, rng)

    with (
        patch.object(object_types, "content_type", content_type),
        patch.object(object_operations, "content_type", content_type),
    ):
        assert observe(annotation, annotation, seed) == observe(written, plain, seed)


def is_refused(written, plain):
    """Return whether a field is rejected, or starts only because earlier releases did."""
    try:
        [(_, _, field)] = walk_fields(machine_class(written, plain, 0)())
    except NotPlain:
        return True
    return field.rejection is not None


@pytest.mark.extended
@given(st.integers(0, 1 << 32))
def test_a_wrapped_type_gets_the_same_checks(seed):
    rng = Random(seed)
    part = rng.choice(
        [set[int], frozenset[int], Any, *[draw_value_type(rng, may_be_mutable=True)] * 3]
    )
    box = object_types._record_class("Box", part)
    annotation = rng.choice([part, tuple[part, ...], dict[int, part], list[box]])
    written, plain = respell(annotation, rng)

    with patch.object(object_types, "content_type", content_type):
        assert is_refused(annotation, annotation) == is_refused(written, plain)


def test_a_change_of_a_wrapped_dict_logs_only_its_key():
    log = EffectsLog(app("wrap(dict[str, int]) = {}")())
    log.call("run", "data['tea'] = 1")

    [request] = log.prepare(log.request("run", "data['mate'] = 2"))

    assert b"tea" not in b"".join(request)


@pytest.mark.parametrize(
    "field, body, expected",
    [
        ("dict[str, wrap(set[str])]", "data['a'] = set('dbca')", "{'a': ['a', 'b', 'c', 'd']}"),
        ("wrap(SortedDict[str, str]) = SortedDict()", "data['a'] = 'b'", "{'a': ['b']}"),
        ("dict[wrap(Colour), str]", "data['red'] = 'a'", "{<Colour.RED: 'red'>: ['a']}"),
    ],
)
def test_the_level_converts_the_stored_data(field, body, expected):
    log = EffectsLog(app(field)(), level=EFFECTS_LEVEL)
    log.call("run", body)

    log.apply(RAISE_LEVEL)

    assert expected == repr({key: list(part) for key, part in log.leader.machine.data.items()})


@pytest.mark.parametrize(
    "field, body",
    [
        ("dict[str, wrap(Colour)]", "data['a'] = {!r}"),
        ("dict[wrap(Colour), int]", "data[{!r}] = len(data)"),
        ("list[tuple[wrap(Colour) | None, ...]]", "data.append(({!r},))"),
    ],
)
def test_a_stored_string_that_is_no_member_of_its_wrapped_enum_is_kept(field, body):
    cls = app(field)
    log = EffectsLog(cls(), cls(), level=EFFECTS_LEVEL)
    log.call("run", body.format("green"))

    log.apply(RAISE_LEVEL)
    log.call("run", body.format("green"))

    assert "'green'" in repr(restored(cls(), log.nodes[1].snapshot(1 << 20)).machine.data)
    with pytest.raises(NotPlain):
        log.call("run", body.format("blue"))


def test_an_outcome_from_before_the_level_is_prepared_again():
    log = EffectsLog(app("wrap(list[int]) = []")(), level=EFFECTS_LEVEL)
    call = log.request("run", "data.append(1)")
    [outdated] = log.prepare(call)
    log.apply(RAISE_LEVEL)

    assert NOT_PREPARED == log.apply(outdated)
    log.apply(*log.prepare(call))
    assert [1] == log.leader.machine.data


def test_the_level_keeps_the_reports_of_dropped_values():
    log = EffectsLog(app("int")(), level=EFFECTS_LEVEL)
    log.apply((b"DROPPED", b"b", b"Job.owner"))

    log.apply(RAISE_LEVEL)

    assert {"Job.owner"} == set(log.leader.effects.dropped.of_host("b"))


def test_a_node_can_restore_a_snapshot_from_before_the_level():
    log = EffectsLog(app("wrap(SortedDict[int, int]) = SortedDict()")(), level=EFFECTS_LEVEL)
    snapshot = b"".join(log.leader.snapshot(1 << 20))
    log.apply(RAISE_LEVEL)
    log.call("run", "data[1] = 2")

    log.leader.begin_restore()
    log.leader.restore_chunk(snapshot)
    log.leader.finish_restore()

    assert {} == log.leader.machine.data


def test_the_tag_of_a_path_is_the_same_in_all_versions_of_python():
    plain = codec_of(Any, UNWRAPPED_TYPES_LEVEL).encode(PurePosixPath("a"))

    assert {"pathlib:PurePosixPath": "a"} == plain


@pytest.mark.parametrize(
    "types, value",
    [
        ("type Maybe[T] = T | None\nData = Maybe[Decimal]", "Decimal('1.0')"),
        ("type Tree = dict[str, Tree]\ntype Data = Tree | None", "{'a': {'b': {}}}"),
        ("@record\nclass Box[T]: content: T\ntype Data = Box[Colour] | None", "Box(Colour.RED)"),
        (
            "class Size(Enum): S = (1, 2)\ntype One = Size\nData = tuple[One, ...] | None",
            "(Size.S,)",
        ),
    ],
)
def test_generic_and_recursive_aliases_keep_their_values(types, value):
    cls = app("Data = None", types=types)
    log = EffectsLog(cls())

    log.call("run", f"self.data = {value}")

    expected = eval(value, vars(sys.modules[cls.__module__]))
    assert repr(expected) == repr(restored(cls(), log.leader.snapshot(1 << 20)).machine.data)
