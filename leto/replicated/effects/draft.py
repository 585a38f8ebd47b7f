"""The draft: a private copy of a machine, on which commands run before their effects are logged.

The draft has its own collections, but shares the frozen values with the machine, and copies an
inner collection only when a command first reads it. While a command runs, the draft holds the
command's own objects, so every change has the effect that it has in Python. When the command has
ended, its changes are computed and undone. They are then applied in the same way as on each node.

Invariants:
    1. Between commands, the draft equals the machine with the `pending` outcomes applied,
       including the order of all collections.
    2. The machine changes only by `commit`, in the order of `pending`. After any other change, the
       draft must be discarded.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import repeat
from typing import Any, Final, NamedTuple, TypeAlias

from leto.recursion_limit import call_with_full_stack
from leto.replicated.calls import CommandTable, UnknownCommand
from leto.replicated.changes import FrozenView, ReadOnly
from leto.replicated.codec import NotPlain
from leto.replicated.effects.application import ChangeApplier
from leto.replicated.effects.differences import change_of, encode
from leto.replicated.effects.draft_contents import copy_collection
from leto.replicated.effects.formats import REPLACE, Effects
from leto.replicated.effects.journal import Journal
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.exceptions import encode_exception
from leto.replicated.machine import Machine, MachineContext, context_of, share_fields, walk_fields
from leto.replicated.value_types import ValueType
from leto.replicated.values import explain_decoding_error

# ruff: noqa: ANN401 - values, collections and their stored types

_WHOLE_ELEMENTS_MAX: Final = 20_000  # encoding more could cost the leader its leadership

Check: TypeAlias = Callable[[bytes, bytes, bytes], None]
"""A function that gets a call, its response and its encoded effects, and may raise `Declined`."""


class Declined(Exception):
    """The base class of the reasons for which a call that has run must not take effect."""


class _Place(NamedTuple):
    attributes: dict[str, Any]  # of the machine that has the field
    name: str
    stored_type: Any


class FieldWriter:
    """The applier of effects to a machine. Create a new one when the command level changes."""

    def __init__(self, machine: Machine) -> None:
        self.places = _places_of(machine)
        self._undo_log = context_of(machine).undo_log
        self._applier = ChangeApplier(self._undo_log)

    def apply(self, effects: Effects, decoded: dict[int, object]) -> list[str]:
        """Apply the effects of one call, and describe each change that does not fit the data.

        See `ChangeApplier` for `decoded`.

        Raises:
            NotPlain: The program's classes reject a value.
        """
        misfits = []
        undo_log, applier = self._undo_log, self._applier
        applier.decoded = decoded
        if undo_log.guard is not None:
            undo_log.guard.acquire()
        undo_log.is_open = True
        try:
            for path, change in effects.items():
                attributes, name, stored_type = self.places[path]
                try:
                    attributes[name] = applier.apply(stored_type, attributes[name], change)
                except LookupError as error:
                    reason = f"{error} is missing" if isinstance(error, KeyError) else str(error)
                    misfits.append(f"its change of the field {path} does not fit: {reason}")
                except NotPlain as error:
                    raise NotPlain(f"the field {path}: {explain_decoding_error(error)}") from error
        finally:
            undo_log.commit()
            if undo_log.guard is not None:
                undo_log.guard.release()
        return misfits


class Draft:
    """A draft of `machine`, which has these `commands`.

    The first change of each of the `uncertain_fields` replaces the whole field, because other
    copies of it, or a replay, may not have the same keys and positions.

    Attributes:
        context: The time, version and epoch that commands see.
        pending: The encoded effects that the machine lacks, with their plain and decoded data.
    """

    def __init__(
        self, machine: Machine, commands: CommandTable, uncertain_fields: Iterable[str] = ()
    ) -> None:
        self._uncertain_fields = set(uncertain_fields)
        self.pending = deque[tuple[bytes, Effects, dict[int, object]]]()
        self.context, self._machine_context = MachineContext(), context_of(machine)
        self.context.undo_log = self._journal = Journal(copy_collection)
        self.context.level, self.context.recorder = self._machine_context.level, self
        self.update_context()
        copy = share_fields(machine, self.context)
        self._commands = commands.bound_to(copy)
        self._places, self._writer = _places_of(copy), FieldWriter(machine)
        self._applier = ChangeApplier(self._machine_context.undo_log, self._journal)
        self._replaced: dict[str, object] = {}  # the old values of fields, by path
        self._collections: dict[str, Any] = {}  # those that the fields hold between commands
        self._lists: dict[str, Any] = {}  # the lists among them
        self._paths: dict[int, str] = {}  # by the identity of the object that records changes
        self._reset(self._places)

    def update_context(self) -> None:
        """Let the next commands see the machine's time, version and epoch."""
        own, other = self.context, self._machine_context
        own.now_ms, own.version = other.now_ms, other.version
        own.epoch, own.caller = other.epoch, other.caller

    # --- `FieldRecorder` ---

    def assign(self, attributes: dict[str, Any], name: str, value: object) -> None:
        """Assign a field. The value is validated when the command has ended."""
        self._replaced.setdefault(attributes["_path"] + name, attributes[name])
        attributes[name] = value

    def read(self, attributes: dict[str, Any], name: str) -> object:
        """Return the command's own copy of a value that may have a mutable part."""
        path = attributes["_path"] + name
        if path not in self._replaced and self._journal.is_recording:
            self.assign(attributes, name, self._places[path].stored_type.copy(attributes[name]))
        return attributes[name]

    # --- commands ---

    def run(
        self, body: bytes, check: Check | None = None, propagated_error: type[Exception] = Declined
    ) -> tuple[bytes, bytes]:
        """Run a call, and return its response and its encoded effects, which may be empty.

        Raises:
            UnknownCommand: The program cannot read the call.
            Exception: The command or `check` has raised an instance of `propagated_error`.
        """
        try:
            try:
                return self._run(body, check)
            except RecursionError:
                return call_with_full_stack(partial(self._run, body, check))
        except (UnknownCommand, propagated_error):
            raise
        except Exception as error:  # noqa: BLE001 - returned to the caller as the response
            response = encode_exception(error, self.context.level)
        if check is not None:
            check(body, response, b"")
        return response, b""

    def _run(self, body: bytes, check: Check | None) -> tuple[bytes, bytes]:
        journal = self._journal
        journal.is_open = journal.is_recording = True
        try:
            response = self._commands.execute(body)
            journal.is_recording = False
            encoded = self._encode_effects()
            if check is not None:
                check(body, response, encoded)
        except BaseException:
            self._abort()
            raise
        self._undo()
        if encoded:
            outcome: tuple[bytes, Effects, dict[int, object]] = encoded, from_bytes(encoded), {}
            try:
                self._apply(*outcome[1:])
            except BaseException:  # for example, a new sorted list has elements without an order
                self._reset(outcome[1])
                raise
            self.pending.append(outcome)
            self._uncertain_fields.difference_update(outcome[1])
        return response, encoded

    def _touched_fields(self) -> dict[str, object]:
        """Return the old content of each field that the command may have changed."""
        fields = self._replaced
        for collection in self._journal.touched:
            if (path := self._paths.get(id(collection))) is not None:
                fields[path] = self._collections[path]
        return fields

    def _find_bypassed_list(self) -> Any:
        """Return a list whose length shows a change that it has not recorded, or None."""
        for each in (*self._lists.values(), *self._journal.inner_lists):
            if len(each) != each.recorded_length:
                return each
        return None

    def _encode_effects(self) -> bytes:
        if (bypassed := self._find_bypassed_list()) is not None:
            raise unrecorded_change(bypassed.stored_type.name)
        effects = {}
        for path, old in self._touched_fields().items():
            attributes, name, stored_type = self._places[path]
            try:
                change = change_of(stored_type, attributes[name], old)
            except NotPlain as error:
                raise NotPlain(f"the field {path}: {error}") from error
            if change is not None:
                effects[path] = change
                if path in self._uncertain_fields and self._can_log_whole(path):
                    effects[path] = [REPLACE, encode(stored_type, attributes[name])]
        return to_bytes(effects) if effects else b""

    def _can_log_whole(self, path: str) -> bool:
        attributes, name, stored_type = self._writer.places[path]
        return isinstance(stored_type, ValueType) or len(attributes[name]) <= _WHOLE_ELEMENTS_MAX

    def _undo(self) -> None:
        while self._replaced:
            path, old = self._replaced.popitem()
            attributes, name, _ = self._places[path]
            attributes[name] = old
        self._journal.end_command()

    def _abort(self) -> None:
        """Undo a failed command. Fields that this cannot restore exactly are copied again."""
        self._journal.is_recording = False
        inexact = list(self._touched_fields()) if self._journal.has_lost_order else []
        if self._find_bypassed_list() is not None:
            inexact = list(self._places)
            self._journal.commit()  # its records no longer fit
        self._undo()
        self._reset(inexact)

    def _apply(self, effects: Effects, decoded: dict[int, object]) -> None:
        self._applier.decoded, self._journal.is_open = decoded, True
        try:
            for path, change in effects.items():
                attributes, name, stored_type = self._places[path]
                stored = self._applier.apply(stored_type, attributes[name], change)
                if stored is not attributes[name]:
                    self._install(path, stored)
        finally:
            self._journal.commit()

    def _install(self, path: str, stored: Any) -> None:
        attributes, name, stored_type = self._places[path]
        if type(stored_type) is not ValueType:
            old = self._collections.get(path)
            stored = self._collections[path] = self._journal.adopt(stored)
            self._paths.pop(id(getattr(old, "elements", old)), None)
            self._paths[id(getattr(stored, "elements", stored))] = path
            if isinstance(stored, list):
                self._lists[path] = stored
        attributes[name] = stored

    def _reset(self, paths: Iterable[str]) -> None:
        """Copy these fields from the machine, and apply their pending changes."""
        for path in paths:
            attributes, name, _ = self._writer.places[path]
            self._install(path, attributes[name])
            for _, effects, decoded in self.pending:
                if path in effects:
                    self._apply({path: effects[path]}, decoded)

    # --- the machine ---

    def commit(self) -> None:
        """Apply the oldest pending effects to the machine."""
        _, effects, decoded = self.pending.popleft()
        self._writer.apply(effects, decoded)

    def encode_field(self, path: str) -> Iterator[object]:
        """Yield a field's content in at least one chunk, or nothing if there is no such field."""
        if path in self._places:
            attributes, name, stored_type = self._places[path]
            if not isinstance(stored_type, ValueType):
                yield []
            for chunk, _ in stored_type.encode_chunks(attributes[name], FrozenView()):
                yield chunk

    def find_unrecorded_changes(self) -> list[str]:
        """Return the fields in which the draft differs from the machine. Nothing may be pending."""
        assert not self.pending, "the machine has all recorded changes"
        return [
            path
            for path, (attributes, name, stored_type) in self._places.items()
            if not _is_equal(stored_type, attributes[name], self._writer.places[path][0][name])
        ]


def unrecorded_change(field: str) -> ReadOnly:
    """Return the error for a change that has bypassed the draft's records."""
    return ReadOnly(
        f"a command has changed {field} in a way that Leto cannot record, so the change would be"
        " lost. Use assignments and the collection's own methods, and call the functions of heapq"
        " directly, in a module of your program"
    )


def _places_of(machine: Machine) -> dict[str, _Place]:
    return {
        path: _Place(vars(owner), field.name, field.stored_type)
        for path, owner, field in walk_fields(machine)
    }


def _is_equal(stored_type: Any, drafted: Any, stored: Any) -> bool:
    if drafted is stored:
        return True
    if not isinstance(stored_type, ValueType):
        if not hasattr(drafted, "stored_copy") or len(drafted) != len(stored):
            return False
        first, second = drafted.stored_copy(), stored.stored_copy()
        if stored_type.is_nested and isinstance(stored, dict):
            return first[0] == second[0] and all(
                map(_is_equal, repeat(stored_type.element), first[1], second[1])
            )
        if stored_type.is_nested:
            return all(map(_is_equal, repeat(stored_type.element), first, second))
        if first == second:
            return True
    try:  # NaN does not equal itself
        return to_bytes(encode(stored_type, drafted)) == to_bytes(encode(stored_type, stored))
    except NotPlain:
        return False
