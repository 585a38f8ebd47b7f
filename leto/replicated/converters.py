"""How values of each type become plain data, and values again. cattrs does the work.

Responsible for the types that cattrs does not know, or takes for others: of a member of an enum that is a
text, too, cattrs makes a plain text.

There are two levels, as of commands (`leto.control_commands`). At `EARLIER`, values are written and read as by
the releases that know no other: their nodes take part, and have to come to the same results. What was written
then can be read at both levels.
"""

import ipaddress
from base64 import b85decode
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Mapping, MutableMapping
from datetime import datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from pathlib import PurePath
from types import NoneType
from typing import Any, Final, get_args
from uuid import UUID
from zoneinfo import ZoneInfo

from cattrs import Converter
from cattrs.preconf.json import make_converter

from leto.replicated.codec import SCALARS, Convert, Structure, Type, origin_of

LEGACY_LEVEL: Final = 3
CURRENT_LEVEL: Final = 4

# Values of these types are written as text, and constructed from that text.
_TYPES_ENCODED_AS_TEXT: Final = (
    Decimal,
    Fraction,
    UUID,
    PurePath,
    ipaddress.IPv4Address,
    ipaddress.IPv6Address,
    ipaddress.IPv4Network,
    ipaddress.IPv6Network,
    ipaddress.IPv4Interface,
    ipaddress.IPv6Interface,
)


# --- mappings: JSON has texts alone for keys, pairs may have any -----------------------------


def _is_mapping(kind: Type) -> bool:
    return origin_of(kind) in (dict, Mapping, MutableMapping)


def _is_dict_subclass(kind: Type) -> bool:
    return origin_of(kind) in (OrderedDict, defaultdict, Counter)


def _key_and_value_types(kind: Type) -> tuple[Type, Type]:
    of_key, *of_value = get_args(kind) or (Any, Any)
    return of_key, of_value[0] if of_value else int  # a Counter


def _write_mapping(kind: Type, converter: Converter) -> Convert:
    write_key, write_value = map(converter.get_unstructure_hook, _key_and_value_types(kind))
    return lambda value: [[write_key(key), write_value(one)] for key, one in value.items()]


def _read_mapping(kind: Type, converter: Converter) -> Structure:
    of_key, of_value = _key_and_value_types(kind)
    read_key, read_value = map(converter.get_structure_hook, (of_key, of_value))
    origin = origin_of(kind)

    def read(plain: Any, _: Type) -> Any:  # noqa: ANN401 - JSON, and a mapping
        pairs = plain.items() if isinstance(plain, dict) else plain  # as it was written earlier
        content = {read_key(key, of_key): read_value(one, of_value) for key, one in pairs}
        if origin is defaultdict:
            return defaultdict(origin_of(of_value), content)
        return origin(content) if _is_dict_subclass(kind) else content

    return read


# --- time ------------------------------------------------------------------------------------


def _write_datetime(value: datetime | time) -> str:
    """As in ISO 8601, and behind it what that leaves out: the name of a time zone, as in RFC 9557."""
    text = value.isoformat()
    if isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key:
        text += f"[{value.tzinfo.key}]"
    return f"{text}[fold=1]" if value.fold else text


def _read_datetime(text: str, kind: Type) -> Any:  # noqa: ANN401 - a datetime, or a time
    text, *marks = text.replace("]", "").split("[")
    moment = kind.fromisoformat(text)
    for mark in marks:
        moment = (
            moment.replace(fold=1) if mark == "fold=1" else moment.replace(tzinfo=ZoneInfo(mark))
        )
    return moment


# --- all together ----------------------------------------------------------------------------


def _read_bytes(plain: Any, _: Type) -> bytes:  # noqa: ANN401 - what was written
    return plain if type(plain) is bytes else b85decode(plain)


def create_converter(level: int) -> Converter:
    """What converts at that level; `tagged` has the rest."""
    converter = make_converter()
    converter.register_unstructure_hook_factory(_is_mapping, _write_mapping)
    converter.register_structure_hook_factory(_is_mapping, _read_mapping)
    for kind in (int, float, str, bool, NoneType):
        _register_scalar(converter, kind)
    converter.register_structure_hook(bytes, _read_bytes)
    converter.register_structure_hook(datetime, _read_datetime)
    if level < CURRENT_LEVEL:
        return converter
    for text in _TYPES_ENCODED_AS_TEXT:
        converter.register_unstructure_hook(text, str)
        converter.register_structure_hook(text, lambda plain, kind: kind(plain))
    converter.register_unstructure_hook(
        timedelta, lambda value: [value.days, value.seconds, value.microseconds]
    )
    converter.register_structure_hook(timedelta, lambda plain, _: timedelta(*plain))
    for moment in (datetime, time):
        converter.register_unstructure_hook(moment, _write_datetime)
        converter.register_structure_hook(moment, _read_datetime)
    converter.register_unstructure_hook(bytes, lambda value: value)
    converter.register_unstructure_hook_factory(_is_dict_subclass, _write_mapping)
    converter.register_structure_hook_factory(_is_dict_subclass, _read_mapping)
    return converter


def _register_scalar(converter: Converter, kind: type) -> None:
    check = SCALARS[kind]
    converter.register_structure_hook(kind, lambda value, _: check(value))


def register_scalar_subclass(converter: Converter, kind: type) -> None:
    """Let a text or number of a class of the program's own stay one."""
    plain: type = next(one for one in (str, int, float, bytes) if issubclass(kind, one))
    converter.register_unstructure_hook(kind, plain)
    converter.register_structure_hook(kind, lambda value, _: kind(value))


def register_enum(converter: Converter, kind: type[Enum]) -> None:
    """Let members stay members, whatever else they are. One whose value is not plain is known by its name."""
    if issubclass(kind, Flag) or all(type(member.value) in SCALARS for member in kind):
        converter.register_unstructure_hook(kind, lambda member: kind(member).value)
        converter.register_structure_hook(kind, lambda value, _: kind(value))
    else:
        converter.register_unstructure_hook(kind, lambda member: member.name)
        converter.register_structure_hook(kind, lambda name, _: kind[name])
