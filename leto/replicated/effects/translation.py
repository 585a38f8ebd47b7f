"""The translation of a call's effects from the schema of its leader to that of another version."""

from collections import Counter

from leto.replicated.effects.formats import (
    ADD,
    DICT,
    INSERT,
    LIST,
    POP,
    REMOVE,
    REPLACE,
    SET,
    Change,
    Edit,
    Effects,
    NamedStep,
    Splice,
    Step,
    steps_of,
)
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.schema.model import FIELDS, Incompatible, Member, Plain, Shape, format_place
from leto.replicated.schema.translation import Translator

_UNORDERED = ("set", "SortedSet", "SortedList")  # their elements do not keep a list's positions


def translate_effects(effects: Effects, translator: Translator) -> Effects:
    """Return the effects in the reader's types. What it lacks is added to `translator.dropped`.

    Raises:
        Incompatible: The reader cannot store them.
    """
    machine = "ref", FIELDS
    fields, targets = (
        translator.writer.definitions[FIELDS].by_name,
        translator.match(machine, machine).targets,
    )
    translated = {}
    for path, change in effects.items():
        place = format_place(machine, path)
        if (target := targets.get(path)) is None:
            translator.dropped[place] = None
            continue
        if fields[path].detail.count("Sorted") > target.detail.count("Sorted"):
            translator.reordered[place] = None
        translated[target.name] = _ChangeTranslator(translator, place).change(
            change, fields[path].shape, target.shape, target.detail.split()
        )
    return translated


def gains_a_set(effects: Effects, translator: Translator) -> bool:
    """Return whether the reader has a set where the writer's changed fields allow duplicates."""
    fields = translator.writer.definitions[FIELDS].by_name
    targets = translator.match(("ref", FIELDS), ("ref", FIELDS)).targets
    return any(
        "set" in targets[path].detail.lower() and "set" not in fields[path].detail.lower()
        for path in effects.keys() & targets.keys()
    )


class _ChangeTranslator:
    """The translator of one field's change. `kinds` are the reader's nested collections."""

    def __init__(self, translator: Translator, place: str) -> None:
        self._translator = translator
        self._place = place

    def _value(self, plain: Plain, written: Shape, read: Shape) -> Plain:
        value = self._translator.member(plain, Member("", written), Member("", read), self._place)
        # A translation shares defaults, but the applier needs a separate object for each value.
        return value if value is plain else from_bytes(to_bytes(value))

    def change(self, change: Change, written: Shape, read: Shape, kinds: list[str]) -> Change:
        kind = change[0]
        if kind in (REPLACE, INSERT):
            return [kind, self._value(change[1], written, read)]
        if kind == DICT and kinds and read[0] == "dict":
            _, removed, entries, order = change
            removed = [self._value(key, written[1], read[1]) for key in removed]
            entries = [
                [
                    self._value(key, written[1], read[1]),
                    self.change(inner, written[2], read[2], kinds[1:]),
                ]
                for key, inner in entries
            ]
            return [DICT, removed, entries, order]
        if kind not in (LIST, SET) or read[0] != "list":
            raise self._error()
        steps = [self._step(step, written[1], read[1], kinds) for step in steps_of(change)]
        if kind == LIST and kinds and kinds[0] in _UNORDERED:
            return [SET, *_as_set_steps(steps)]
        return [kind, *map(list, steps)]

    def _step(self, step: NamedStep, written: Shape, read: Shape, kinds: list[str]) -> NamedStep:
        is_list, inner_kinds = kinds[:1] == ["list"], kinds[1:]
        if isinstance(step, Edit):
            if not is_list:
                raise self._error()
            return step._replace(change=self.change(step.change, written, read, inner_kinds))
        if isinstance(step, Splice):
            removes_collections = written[0] in ("list", "dict") and None in step.removed
            if not removes_collections:
                step = step._replace(
                    removed=[self._value(each, written, read) for each in step.removed]
                )
            elif not is_list:
                raise self._error()
            return step._replace(added=[self._value(each, written, read) for each in step.added])
        if inner_kinds:
            raise self._error()
        return step._replace(element=self._value(step.element, written, read))

    def _error(self) -> Incompatible:
        return Incompatible(
            f"{self._place} has become a kind of collection that its logged changes do not fit"
        )


def _as_set_steps(steps: list[NamedStep]) -> list[Step]:
    """Return what a list's steps remove and add in total, so that a moved element stays."""
    gains = Counter[bytes]()
    for step in steps:
        assert not isinstance(step, Edit), "a set holds no collections"
        if isinstance(step, Splice):
            gains.subtract(map(to_bytes, step.removed))
            gains.update(map(to_bytes, step.added))
        else:
            gains[to_bytes(step.element)] += -1 if step.kind == POP else 1
    removals = [[REMOVE, from_bytes(each), None] for each in (-gains).elements()]
    return removals + [[ADD, from_bytes(each), None] for each in gains.elements()]
