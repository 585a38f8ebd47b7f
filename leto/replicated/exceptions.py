"""Serialization of the exception that a command raised, so that its caller can re-raise it.

The *legacy* format is that of earlier releases, which lacks the exception's attributes.

The class, message and attributes are preserved. The class's own constructor is bypassed, because
its parameters are unknown. Builtin exceptions keep some values outside their attributes, such as
the file name of `FileNotFoundError`, so these are rebuilt from the result of `__reduce__`.

    {"raised": class, "module": ..., "arguments": [...], "text": ...,
     "made_of": [arguments, {attribute: value}, [names of attributes that were lost]]}

Earlier releases write and read only the first line. pydantic's `ValidationError` has no attributes
that Python can see, so it also gets `"validation": [title, [{key: value}, ...]]`.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, cast

from leto.levels import PYDANTIC_LEVEL
from leto.replicated.codec import NotPlain
from leto.replicated.converters import FIRST_OBJECT_LEVEL
from leto.replicated.encoding import to_bytes
from leto.replicated.pydantic_support import is_validation_error, rebuild_validation_error
from leto.replicated.tagged import find_class
from leto.replicated.values import codec_of

_ANY_CODEC: Final = codec_of(Any, PYDANTIC_LEVEL)
_LEGACY_ARGS_CODEC: Final = codec_of(list[str | int | float | bool | None], FIRST_OBJECT_LEVEL)
# Tags of encoded values. `_ENCLOSING` is a reference to an enclosing exception.
_ERROR, _ENCLOSING, _LIST, _TUPLE, _DICT, _VALUE = (
    "error",
    "around",
    "list",
    "tuple",
    "dict",
    "value",
)


def encode_exception(error: Exception, level: int) -> bytes:
    """Serialize an exception as a command's response.

    `level` is the cluster-wide version of the encoding. At the legacy level, the exception's full
    state (`made_of`) is left out if older nodes could not parse it.
    """
    text = _safe_str(error)
    try:
        arguments = _LEGACY_ARGS_CODEC.encode(list(error.args))
    except NotPlain:
        arguments = [text]
    error_type = type(error)
    legacy_fields = {
        "raised": error_type.__qualname__,
        "module": error_type.__module__,
        "arguments": arguments,
        "text": text,
    }
    state = {"made_of": _encode_state(error, ())}
    if level >= PYDANTIC_LEVEL and is_validation_error(error_type):
        state["validation"] = _encode_validation_error(error)
    response = to_bytes(legacy_fields | state)
    # Earlier releases cannot read appended bytes.
    is_readable = level > FIRST_OBJECT_LEVEL or b"\0" not in response
    return response if is_readable else to_bytes(legacy_fields)


def decode_exception(fields: Mapping[str, Any]) -> Exception:
    """Rebuild a serialized exception, or return a `RuntimeError` with its text if that fails.

    In `fields`, "raised" is the class name, and "made_of" holds the arguments and attributes. The
    legacy format lacks "made_of".
    """
    module, name, text = fields["module"], fields["raised"], fields["text"]
    error_type = _find_exception_class(module, name)
    if error_type is not None:
        try:
            if "validation" in fields:
                title, details = fields["validation"]
                decoded_details = [_decode_value(detail, ()) for detail in details]
                return rebuild_validation_error(error_type, title, decoded_details, text)
            if "made_of" in fields:
                return _add_text_note(_rebuild_exception(error_type, fields["made_of"], ()), text)
            return _rebuild_legacy_exception(error_type, fields["arguments"], text)
        except Exception:  # noqa: BLE001, S110 - fall back to RuntimeError
            pass
    return RuntimeError(f"{name}: {text}")


def _add_text_note(error: Exception, text: str) -> Exception:
    """Return `error`, with its original message `text` as a note if `str(error)` is now empty.

    That happens when `__str__` needs an attribute that could not be serialized.
    """
    if text and not _safe_str(error):
        error.add_note(f"its text was: {text}")
    return error


def _safe_str(error: Exception) -> str:
    """Return `str(error)`, or an empty string if that raises."""
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - a custom `__str__` may raise anything
        return ""


# --- encoding --------------------------------------------------------------------------------


def _encode_state(error: Exception, enclosing: tuple[Exception, ...]) -> list[Any]:
    """Encode an exception as [arguments, attributes, names of attributes that cannot be encoded].

    The arguments come from the builtin base class's `__reduce__`, and the attributes from that and
    from `object.__getstate__`, so that overrides in subclasses are bypassed. `enclosing` holds the
    exceptions that contain this one, to detect reference cycles.
    """
    _, arguments, *state = cast("tuple[Any, ...]", _builtin_base(type(error)).__reduce__(error))
    object_state = cast("Any", object).__getstate__(error)  # a pair if it has __slots__
    attributes: dict[str, object] = {}
    for attribute_dict in (
        *state[:1],
        *(object_state if isinstance(object_state, tuple) else (object_state,)),
    ):
        attributes |= attribute_dict or {}
    enclosing = (*enclosing, error)
    encoded: dict[str, Any] = {}
    lost_names: list[str] = []
    for name, value in attributes.items():
        try:
            encoded[name] = _encode_value(value, enclosing)
        except NotPlain:
            lost_names.append(name)
    return [[_encode_or_repr(argument, enclosing) for argument in arguments], encoded, lost_names]


def _encode_validation_error(error: Any) -> list[Any]:  # noqa: ANN401 - pydantic is optional
    """Encode pydantic's `ValidationError` as [title, list of error details].

    Each detail is a dict. A value in it that cannot be serialized is replaced by its `repr`; in the
    nested dict "ctx", that is decided for each value separately.
    """

    def encode_dict(entries: Mapping[str, object]) -> object:
        pairs = [
            [
                {_VALUE: key},
                encode_dict(value)
                if type(value) is dict and key == "ctx"
                else _encode_or_repr(value, ()),
            ]
            for key, value in entries.items()
        ]
        return {_DICT: pairs}

    return [error.title, [encode_dict(detail) for detail in error.errors(include_url=False)]]


def _encode_value(value: Any, enclosing: tuple[Exception, ...]) -> Any:  # noqa: ANN401 - anything
    """Encode an exception's argument or attribute as `{tag: content}`, or raise `NotPlain`.

    A reference to one of the `enclosing` exceptions is encoded as its index.
    """
    if isinstance(value, Exception):
        for index, element in enumerate(enclosing):
            if element is value:  # a cycle, as in Django's ValidationError
                return {_ENCLOSING: index}
        error_type = type(value)
        return {
            _ERROR: [
                error_type.__module__,
                error_type.__qualname__,
                _encode_state(value, enclosing),
            ]
        }
    if type(value) in (list, tuple):
        return {
            _LIST if type(value) is list else _TUPLE: [
                _encode_value(element, enclosing) for element in value
            ]
        }
    if type(value) is dict:
        return {
            _DICT: [
                [_encode_value(key, enclosing), _encode_value(element, enclosing)]
                for key, element in value.items()
            ]
        }
    try:
        return {_VALUE: _ANY_CODEC.encode(value)}
    except NotPlain:
        if _is_lazy_text(value):
            return {_VALUE: str(value)}
        raise


def _is_lazy_text(value: object) -> bool:
    """Return whether an object is a lazy string, such as a result of Django's `gettext_lazy`."""
    try:
        return repr(value) == repr(str(value))
    except Exception:  # noqa: BLE001 - raised by the object's own methods
        return False


def _encode_or_repr(value: Any, enclosing: tuple[Exception, ...]) -> Any:  # noqa: ANN401 - anything
    """Encode an exception's argument, falling back to its `repr` if it cannot be encoded."""
    try:
        return _encode_value(value, enclosing)
    except NotPlain:
        return {_VALUE: repr(value)}


# --- decoding --------------------------------------------------------------------------------


def _rebuild_exception(
    error_type: type[Exception], state: Sequence[Any], enclosing: tuple[Exception, ...]
) -> Exception:
    """Rebuild an exception from the output of `_encode_state`, bypassing its own constructor."""
    arguments, attributes, lost_names = state
    # This fails if the exception is among its own arguments, since it does not exist yet.
    builtin_base, values = (
        _builtin_base(error_type),
        [_decode_value(argument, enclosing) for argument in arguments],
    )
    error = builtin_base.__new__(error_type, *values)
    builtin_base.__init__(error, *values)
    for name, value in attributes.items():
        object.__setattr__(error, name, _decode_value(value, (*enclosing, error)))
    for name in lost_names:
        error.add_note(f"its attribute {name!r} could not be replicated")
    return error


def _decode_value(plain: Mapping[str, Any], enclosing: tuple[Exception, ...]) -> Any:  # noqa: ANN401 - anything
    """Decode an exception's argument or attribute from `{tag: content}` (see `_encode_value`).

    `enclosing` holds the exceptions that contain the value. The tag "around" marks a cyclic
    reference to one of them, by index.
    """
    ((tag, content),) = plain.items()
    match tag:
        case "error":
            module, name, state = content
            error_type = _find_exception_class(module, name)
            return (
                RuntimeError(name)
                if error_type is None
                else _rebuild_exception(error_type, state, enclosing)
            )
        case "around":
            return enclosing[content]
        case "list":
            return [_decode_value(item, enclosing) for item in content]
        case "tuple":
            return tuple(_decode_value(item, enclosing) for item in content)
        case "dict":
            return {
                _decode_value(key, enclosing): _decode_value(item, enclosing)
                for key, item in content
            }
        case _:
            return _ANY_CODEC.decode(content)


def _rebuild_legacy_exception(
    error_type: type[Exception], arguments: list[Any], text: str
) -> Exception:
    """Rebuild an exception from an earlier release's format, which has no attributes.

    Use its constructor if that reproduces the message, and bypass the constructor otherwise.
    """
    try:
        error = error_type(*arguments)
        if str(error) == text:
            return error
    except Exception:  # noqa: BLE001, S110 - the constructor takes other arguments
        pass
    error = _rebuild_exception(
        error_type, [[{_VALUE: argument} for argument in arguments], {}, []], ()
    )
    str(error)  # raises if the message depends on a missing attribute
    return error


def _builtin_base(error_type: type[Exception]) -> type[Exception]:
    """Return the nearest builtin base class of an exception class."""
    return next(base for base in error_type.__mro__ if base.__module__ == "builtins")


def _find_exception_class(module: str, name: str) -> type[Exception] | None:
    """Return the exception class with this module and qualified name, or None."""
    try:
        cls = find_class(module, name)
    except NotPlain:  # it may be defined inside a function, as in tests
        matches = [
            subclass
            for subclass in _all_subclasses(Exception)
            if (subclass.__module__, subclass.__qualname__) == (module, name)
        ]
        return matches[-1] if matches else None
    return cls if issubclass(cls, Exception) else None


def _all_subclasses(cls: type[Exception]) -> Iterator[type[Exception]]:
    for subclass in cls.__subclasses__():
        yield subclass
        yield from _all_subclasses(subclass)
