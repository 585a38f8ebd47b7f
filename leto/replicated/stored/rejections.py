"""The errors of validators and constructors that were overruled while stored data was decoded."""

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from traceback import walk_tb
from typing import Any, Final, TypeAlias

from leto.replicated.body_scope import CURRENT_SCOPE, is_body_running
from leto.replicated.codec import Type
from leto.replicated.pydantic_support import is_validation_error
from leto.replicated.stored.structure import inner_classes

Reason: TypeAlias = tuple[Hashable, str | None]
"""A rule, and the value or field to which it was applied. A string is a rule of pydantic's own."""
Rejections: TypeAlias = dict[Reason, type]
"""The innermost class that has rejected its data, by the reason."""

_COLLECTED: Final = ContextVar[Rejections | None]("rejections", default=None)
_CLOCK_RULES: Final = ("date_future", "date_past", "datetime_future", "datetime_past")
_OVERRULED_RULES: Final[set[str]] = set()  # pydantic's own, which some stored value has broken


@contextmanager
def collect_rejections() -> Iterator[Rejections]:
    """Collect the errors that are overruled within the block."""
    rejections: Rejections = {}
    token = _COLLECTED.set(rejections)
    try:
        yield rejections
    finally:
        _COLLECTED.reset(token)


def overrule(cls: type, error: Exception) -> None:
    """Note that a class has rejected its data. Raise an error that says nothing about the data."""
    if isinstance(error, RecursionError | MemoryError):
        raise error
    if (rejections := _COLLECTED.get()) is not None:
        rejections.update(dict.fromkeys(_reasons_for(error), cls))
    elif is_validation_error(type(error)) and not is_body_running():  # its result is not stored
        _OVERRULED_RULES.update(rule for rule, _ in _reasons_for(error) if isinstance(rule, str))


def may_have_precedent(reason: Reason) -> bool:
    """Return whether any stored value could be rejected for this reason.

    A constraint such as `ge=0` depends only on the value. So a stored value can break it only if it
    has done so when this process decoded it. A function of the program may depend on anything.
    """
    rule, _ = reason
    return not isinstance(rule, str) or rule in _CLOCK_RULES or rule in _OVERRULED_RULES


def overrule_change(cls: type, name: str) -> None:
    """Note that a constructor has changed a field.

    For a new value, that counts as a rejection: a node of Leto 0.6 would store the changed field,
    and any node would derive the other attributes from it.
    """
    if (rejections := _COLLECTED.get()) is not None:
        rejections[cls, name] = cls


def is_explained_within(annotation: Type) -> bool:
    """Return whether a record of this type, or one inside it, has already been overruled."""
    classes = (_COLLECTED.get() or {}).values()
    return any(cls is annotation or cls in inner_classes(annotation) for cls in classes)


def is_validating() -> bool:
    """Return whether the caller is inside `collect_rejections`."""
    return _COLLECTED.get() is not None


def _reasons_for(error: Any) -> Iterator[Reason]:  # noqa: ANN401 - it may be pydantic's
    """Yield each violated rule, together with the value if that has no parts to change."""
    if not is_validation_error(type(error)):
        yield _source_of(error), None
        return
    for detail in error.errors():
        cause, value = detail.get("ctx", {}).get("error"), detail["input"]
        rule = _source_of(cause) if isinstance(cause, Exception) else detail["type"]
        yield rule, None if isinstance(value, dict | list) else repr(value)


def _source_of(error: Exception) -> Hashable:
    """Identify an error by the lines that have raised it, because its text may show the time."""
    return tuple(
        (frame.f_code, line)
        for frame, line in walk_tb(error.__traceback__)
        if frame.f_globals.get("__package__") != __package__
    )


def overrule_hook(cls: Type, error: Exception) -> None:
    """Call `overrule` for code that may have set further attributes, had it not raised."""
    overrule(cls, error)
    if is_validating():
        return  # the value may yet be refused
    reason = f"{type(error).__name__}: {error!s:.200}"
    if (scope := CURRENT_SCOPE.get()) is not None:
        scope.failed_hooks.setdefault(cls.__name__, reason)
    _explain_missing_attributes(cls, reason)


def _explain_missing_attributes(cls: Type, reason: str) -> None:
    """Add the reason to the class's `AttributeError`s. An instance may have no room for a mark."""
    inherited = getattr(cls, "__getattr__", object.__getattribute__)
    if getattr(inherited, "__module__", None) == __name__:
        return

    def get_missing(record: object, name: str) -> object:
        try:
            return inherited(record, name)
        except AttributeError as error:
            raise AttributeError(
                f"{error}. A stored {cls.__name__} may have only its fields, because its"
                f" constructor has raised {reason}. Make {name} a field or a property"
            ) from None

    cls.__getattr__ = get_missing
