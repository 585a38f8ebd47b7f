"""The bytes of a call and of its response. Both are serialized with `encoding`.

    call      [name, [positional arguments], {keyword arguments, if any}]
    response  [result], or an object in the format of `exceptions`

From `DESCRIBED_TYPES_LEVEL` on, a logged call starts with `@` and the id of the caller's schema,
which has the names and defaults of the parameters. Its result starts with that of the node which
has computed it, unless the result is None or an `int`.
"""

from collections.abc import Mapping
from typing import Final, cast

from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.exceptions import decode_exception
from leto.replicated.schema.model import ID_LENGTH, Schema

PREFIX_LENGTH: Final = 1 + ID_LENGTH


def schema_prefix(schema: Schema) -> bytes:
    """Return the bytes that precede a call or a result with this schema."""
    return b"@" + schema.id.encode()


def split_schema_id(data: bytes) -> tuple[str, bytes]:
    """Return the id of the schema of a call or response, which may be empty, and the rest."""
    return (
        (data[1:PREFIX_LENGTH].decode(), data[PREFIX_LENGTH:]) if data[:1] == b"@" else ("", data)
    )


def encode_call(name: str, arguments: list[object], by_name: Mapping[str, object]) -> bytes:
    """Serialize a call whose arguments are already plain data, for `BytesAdapter.apply`.

    Args:
        name: The command's name, with the dotted path of a nested machine.
        arguments: The positional arguments, as values of JSON or `bytes`.
        by_name: The keyword arguments, in the same form.
    """
    return to_bytes([name, arguments, dict(by_name)] if by_name else [name, arguments])


def command_name_of(call: bytes) -> str:
    """Return the name of the command in an encoded call."""
    return cast("str", from_bytes(split_schema_id(call)[1])[0])


def comparable_outcome(answer: bytes) -> bytes:
    """Return the part of an encoded response (`answer`) that must be equal on all nodes.

    A result is a JSON array, and is compared whole. For an exception, only its class name is
    compared, because messages vary between Python versions.
    """
    first = answer[:1]
    if first == b"[":
        return answer
    if first == b"@":
        return answer[PREFIX_LENGTH:]
    return cast("str", from_bytes(answer)["raised"]).encode()


def outcome_without_own_names(response: bytes) -> bytes:
    """Return the `comparable_outcome`, but the same for all exceptions that can be renamed."""
    first = response[:1]
    if first == b"[":
        return response
    is_renameable = first == b"{" and from_bytes(response)["module"] != "builtins"
    return b"raised" if is_renameable else comparable_outcome(response)


def decode_response(answer: bytes) -> object:
    """Return the result in an encoded response, as plain data.

    Args:
        answer: The result of `BytesAdapter.apply`.

    Raises:
        Exception: The exception that the command raised; see `exceptions`.
    """
    decoded = from_bytes(answer[PREFIX_LENGTH:] if answer[:1] == b"@" else answer)
    if isinstance(decoded, list):
        return decoded[0]
    raise decode_exception(decoded)
