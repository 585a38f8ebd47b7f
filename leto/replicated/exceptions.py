"""An exception as an answer, and as it was again.

Responsible for its class, its text and its attributes. No constructor of its own is called: what that wants
is not known. Python's own exceptions keep some values elsewhere than in attributes (`FileNotFoundError` its
file), and are made of what their `__reduce__` names.

    {"raised": class, "module": ..., "arguments": [...], "text": ...,          all that earlier releases know
     "made_of": [arguments, {attribute: value}, [attributes that could not be written]]}
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, cast

from leto.replicated.codec import NotPlain
from leto.replicated.converters import LEGACY_LEVEL
from leto.replicated.encoding import to_bytes
from leto.replicated.tagged import find_class
from leto.replicated.values import codec_of

_ANY_CODEC: Final = codec_of(Any)
_LEGACY_ARGS_CODEC: Final = codec_of(list[str | int | float | bool | None], LEGACY_LEVEL)
# In what an exception is made of: an exception, the one around it, and other values.
_ERROR, _AROUND, _LIST, _TUPLE, _DICT, _VALUE = "error", "around", "list", "tuple", "dict", "value"


def encode_exception(error: Exception, level: int) -> bytes:
    """An exception as an answer."""
    text = _safe_str(error)
    try:
        arguments = _LEGACY_ARGS_CODEC.encode(list(error.args))
    except NotPlain:
        arguments = [text]
    kind = type(error)
    said = {
        "raised": kind.__qualname__,
        "module": kind.__module__,
        "arguments": arguments,
        "text": text,
    }
    answer = to_bytes(said | {"made_of": _encode_state(error, ())})
    is_known = level > LEGACY_LEVEL or b"\0" not in answer  # earlier releases read JSON alone
    return answer if is_known else to_bytes(said)


def decode_exception(said: Mapping[str, Any]) -> Exception:
    """The exception in an answer; a RuntimeError that says it, if its class is not known here."""
    module, name, text = said["module"], said["raised"], said["text"]
    kind = _find_exception_class(module, name)
    if kind is not None:
        try:
            if "made_of" in said:
                return _add_text_note(_rebuild_exception(kind, said["made_of"], ()), text)
            return _rebuild_legacy_exception(kind, said["arguments"], text)
        except Exception:  # noqa: BLE001, S110 - its class does something else
            pass
    return RuntimeError(f"{name}: {text}")


def _add_text_note(error: Exception, text: str) -> Exception:
    """Keep the text in a note, if `str` needs an attribute that has not arrived."""
    if text and not _safe_str(error):
        error.add_note(f"its text was: {text}")
    return error


def _safe_str(error: Exception) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - its own
        return ""


# --- written ---------------------------------------------------------------------------------


def _encode_state(error: Exception, around: tuple[Exception, ...]) -> list[Any]:
    _, arguments, *state = cast("tuple[Any, ...]", _builtin_base(type(error)).__reduce__(error))
    found = cast("Any", object).__getstate__(error)  # a pair if the class has __slots__
    attributes: dict[str, object] = {}
    for some in (*state[:1], *(found if isinstance(found, tuple) else (found,))):
        attributes |= some or {}
    around = (*around, error)
    kept: dict[str, Any] = {}
    lost: list[str] = []
    for name, value in attributes.items():
        try:
            kept[name] = _encode_value(value, around)
        except NotPlain:
            lost.append(name)
    return [[_encode_or_repr(one, around) for one in arguments], kept, lost]


def _encode_value(value: Any, around: tuple[Exception, ...]) -> Any:  # noqa: ANN401 - anything
    if isinstance(value, Exception):
        for place, one in enumerate(around):
            if one is value:  # as Django's ValidationError holds itself
                return {_AROUND: place}
        kind = type(value)
        return {_ERROR: [kind.__module__, kind.__qualname__, _encode_state(value, around)]}
    if type(value) in (list, tuple):
        return {
            _LIST if type(value) is list else _TUPLE: [_encode_value(one, around) for one in value]
        }
    if type(value) is dict:
        return {
            _DICT: [
                [_encode_value(key, around), _encode_value(one, around)]
                for key, one in value.items()
            ]
        }
    try:
        return {_VALUE: _ANY_CODEC.encode(value)}
    except NotPlain:
        if _is_lazy_text(value):
            return {_VALUE: str(value)}
        raise


def _is_lazy_text(value: object) -> bool:
    """Whether an object takes the place of a text, like a result of Django's `gettext_lazy`."""
    try:
        return repr(value) == repr(str(value))
    except Exception:  # noqa: BLE001 - raised by the object's own methods
        return False


def _encode_or_repr(value: Any, around: tuple[Exception, ...]) -> Any:  # noqa: ANN401 - anything
    try:
        return _encode_value(value, around)
    except NotPlain:
        return {_VALUE: repr(value)}


# --- and read --------------------------------------------------------------------------------


def _rebuild_exception(
    kind: type[Exception], parts: Sequence[Any], around: tuple[Exception, ...]
) -> Exception:
    arguments, attributes, lost = parts
    # One that holds itself among its arguments is not made: it would have to be there before.
    native, values = _builtin_base(kind), [_decode_value(one, around) for one in arguments]
    error = native.__new__(kind, *values)
    native.__init__(error, *values)
    for name, value in attributes.items():
        object.__setattr__(error, name, _decode_value(value, (*around, error)))
    for name in lost:
        error.add_note(f"its attribute {name!r} could not be replicated")
    return error


def _decode_value(plain: Mapping[str, Any], around: tuple[Exception, ...]) -> Any:  # noqa: ANN401 - anything
    ((sort, content),) = plain.items()
    match sort:
        case "error":
            module, name, parts = content
            kind = _find_exception_class(module, name)
            return RuntimeError(name) if kind is None else _rebuild_exception(kind, parts, around)
        case "around":
            return around[content]
        case "list":
            return [_decode_value(one, around) for one in content]
        case "tuple":
            return tuple(_decode_value(one, around) for one in content)
        case "dict":
            return {_decode_value(key, around): _decode_value(one, around) for key, one in content}
        case _:
            return _ANY_CODEC.decode(content)


def _rebuild_legacy_exception(kind: type[Exception], arguments: list[Any], text: str) -> Exception:
    """Make one of what earlier releases have written: nothing tells of its attributes."""
    try:
        error = kind(*arguments)
        if str(error) == text:
            return error
    except Exception:  # noqa: BLE001, S110 - its constructor wants something else
        pass
    error = _rebuild_exception(kind, [[{_VALUE: one} for one in arguments], {}, []], ())
    str(error)  # raises if the text needs an attribute
    return error


def _builtin_base(kind: type[Exception]) -> type[Exception]:
    """The nearest class that is Python's own: it knows what an exception is made of."""
    return next(base for base in kind.__mro__ if base.__module__ == "builtins")


def _find_exception_class(module: str, name: str) -> type[Exception] | None:
    try:
        kind = find_class(module, name)
    except NotPlain:  # a class in a function, as tests have
        same = [
            one
            for one in _all_subclasses(Exception)
            if (one.__module__, one.__qualname__) == (module, name)
        ]
        return same[-1] if same else None
    return kind if issubclass(kind, Exception) else None


def _all_subclasses(kind: type[Exception]) -> Iterator[type[Exception]]:
    for below in kind.__subclasses__():
        yield below
        yield from _all_subclasses(below)
