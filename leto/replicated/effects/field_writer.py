"""The one place where effects change a machine, while no other thread reads it."""

from typing import Any, NamedTuple

from leto.replicated.codec import NotPlain
from leto.replicated.effects.application import ChangeApplier
from leto.replicated.effects.formats import Effects
from leto.replicated.effects.shortcuts import Operation
from leto.replicated.machine import Machine, context_of, walk_fields
from leto.replicated.values import explain_decoding_error


class Place(NamedTuple):
    """A field: the attributes of the machine that has it, its name there, and its type."""

    attributes: dict[str, Any]
    name: str
    stored_type: Any


def places_of(machine: Machine) -> dict[str, Place]:
    """Return each field of a machine and of its nested machines, by path."""
    return {
        path: Place(vars(owner), field.name, field.stored_type)
        for path, owner, field in walk_fields(machine)
    }


class FieldWriter:
    """The applier of effects to a machine. Create a new one when the command level changes."""

    def __init__(self, machine: Machine) -> None:
        self.places = places_of(machine)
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

    def perform(self, operations: list[Operation]) -> None:
        """Perform the operations that shortcuts have planned for some calls."""
        undo_log = self._undo_log
        if undo_log.guard is not None:
            undo_log.guard.acquire()
        undo_log.is_open, has_views = True, undo_log.has_views
        try:
            for function, target, arguments in operations:
                if has_views and hasattr(target, "stored_copy"):
                    undo_log.prepare_change(target)
                try:  # noqa: SIM105 - `suppress` is slower
                    function(target, *arguments)
                except LookupError:  # after an unrecorded change, which the draft's check reports
                    pass
        finally:
            undo_log.commit()
            if undo_log.guard is not None:
                undo_log.guard.release()
