r"""Plain data as bytes: JSON, with `bytes` behind it.

Responsible for one thing: bytes cost as little as text. JSON has no bytes, and all ways to write them as
text take long and much room.

    JSON                                        without any bytes
    JSON, a zero, the bytes one after the other  where each stood, the JSON has {"\0": their length}
"""

import json
from typing import Any, Final

_BYTES_PLACEHOLDER: Final = "\0"  # JSON escapes it, so the first zero ends the JSON


class _HasBytes(Exception):
    """The data cannot be written as JSON alone."""


def _raise_has_bytes(_value: object) -> object:
    raise _HasBytes


_ENCODER: Final = json.JSONEncoder(
    ensure_ascii=False, separators=(",", ":"), default=_raise_has_bytes
)
_DECODER: Final = json.JSONDecoder()


def to_bytes(plain: object) -> bytes:
    """Write plain data; half of a surrogate pair is a text as any other.

    Raises:
        TypeError: it is not plain.
    """
    try:
        return _ENCODER.encode(plain).encode("utf-8", "surrogatepass")
    except _HasBytes:
        return _encode_with_bytes(plain)


def from_bytes(data: bytes) -> Any:  # noqa: ANN401 - what JSON has
    """Undo `to_bytes`."""
    end = data.find(0)
    if end < 0:
        return _DECODER.decode(data.decode("utf-8", "surrogatepass"))
    at = end + 1

    def put_back(found: dict[str, Any]) -> object:
        nonlocal at
        if _BYTES_PLACEHOLDER not in found:
            return found
        begin, at = at, at + found[_BYTES_PLACEHOLDER]
        return data[begin:at]

    return json.loads(data[:end].decode("utf-8", "surrogatepass"), object_hook=put_back)


def _encode_with_bytes(plain: object) -> bytes:
    parts: list[bytes] = []

    def take_out(value: object) -> object:
        if type(value) is not bytes:
            raise TypeError(f"{type(value).__name__} is not plain data")
        parts.append(value)
        return {_BYTES_PLACEHOLDER: len(value)}

    encoder = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=take_out)
    text = encoder.encode(plain).encode("utf-8", "surrogatepass")
    return b"".join((text, b"\0", *parts)) if parts else text
