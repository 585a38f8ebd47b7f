r"""Serialization of plain data.

The format is JSON with a placeholder for each `bytes` value, followed by a zero byte and those
values.

JSON has no binary type, and encodings such as base64 are slow and large. The placeholder is
`{"\0": length}`. Data without bytes is just JSON.
"""

import json
from collections.abc import Callable, Iterable
from typing import Any, Final, cast

_BYTES_PLACEHOLDER: Final = "\0"  # JSON escapes it, so the first zero byte ends the JSON


class _HasBytes(Exception):
    """The signal that data has a value that JSON cannot encode, so the slow path is needed."""


def _raise_has_bytes(_value: object) -> object:
    """Abort the fast encoder, which calls this for any value that JSON cannot represent."""
    raise _HasBytes


def _make_encoder() -> Callable[..., Iterable[str]]:
    """Return the undocumented encoder in C, or the public one if this Python's is different."""
    try:
        # The flags are sort_keys, skipkeys and allow_nan.
        options = json.encoder.encode_basestring, None, ":", ",", *(False, False, True)
        make_in_c = vars(json.encoder)["c_make_encoder"]
        return cast("Callable[..., Iterable[str]]", make_in_c(None, _raise_has_bytes, *options))
    except KeyError, TypeError:
        return json.JSONEncoder(
            ensure_ascii=False,
            check_circular=False,
            separators=(",", ":"),
            default=_raise_has_bytes,
        ).iterencode


# `json` builds this encoder for each value, and wraps the scanner in two more functions. For a
# typical call, that takes longer than the conversion.
_encode_json: Final = _make_encoder()
_scan_json: Final = cast("Any", json.JSONDecoder()).scan_once


def to_bytes(plain: object) -> bytes:
    """Serialize plain data. Strings may contain lone surrogates.

    Raises:
        TypeError: The data contains something other than JSON values and bytes.
    """
    try:
        return "".join(_encode_json(plain, 0)).encode("utf-8", "surrogatepass")
    except _HasBytes:
        return _encode_with_bytes(plain)


def from_bytes(data: bytes) -> Any:  # noqa: ANN401 - plain data
    """Deserialize the output of `to_bytes`, replacing each placeholder with its bytes."""
    if 0 in data:
        return _decode_with_bytes(data)
    text = data.decode("utf-8", "surrogatepass")
    try:
        plain, end = _scan_json(text, 0)
    except StopIteration:
        return json.loads(text)  # which skips white space, or explains the error
    return plain if end == len(text) else json.loads(text)


def _decode_with_bytes(data: bytes) -> object:
    json_end = data.find(0)
    offset = json_end + 1

    def resolve_placeholder(json_object: dict[str, Any]) -> object:
        nonlocal offset
        if _BYTES_PLACEHOLDER not in json_object:
            return json_object
        start, offset = offset, offset + json_object[_BYTES_PLACEHOLDER]
        return data[start:offset]

    return json.loads(
        data[:json_end].decode("utf-8", "surrogatepass"), object_hook=resolve_placeholder
    )


def _encode_with_bytes(plain: object) -> bytes:
    """Serialize data as JSON with placeholders, followed by a zero byte and the bytes values."""
    blobs: list[bytes] = []

    def replace_with_placeholder(value: object) -> object:
        if type(value) is not bytes:
            raise TypeError(f"{type(value).__name__} is not plain data")
        blobs.append(value)
        return {_BYTES_PLACEHOLDER: len(value)}

    encoder = json.JSONEncoder(
        ensure_ascii=False, separators=(",", ":"), default=replace_with_placeholder
    )
    text = encoder.encode(plain).encode("utf-8", "surrogatepass")
    return b"".join((text, b"\0", *blobs)) if blobs else text
