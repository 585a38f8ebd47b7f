"""Key specifications: which arguments of a command are keys, and how it accesses them.

They are derived from the command's declaration. The server uses them to find the keys in a request,
and COMMAND INFO reports them, so that cluster clients can route requests.
"""

from __future__ import annotations  # noqa: TID251 - compiled, so an import cannot be lazy

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final  # noqa: TID251 - compiled, so an import cannot be lazy

import attrs

from leto.resp import MapReply, Reply, Request, SetReply, Simple, parse_integer

if TYPE_CHECKING:
    from leto.kv.commands.syntax import Argument

READ_ACCESS: Final = "RO access"
_UPDATE_ACCESS: Final = "RW access update"  # the default for writes
OVERWRITE_ACCESS: Final = "OW update"


@attrs.frozen(kw_only=True)
class KeySpec:
    """A key specification: the positions and access flags of one or more related keys."""

    first: int  # the first key's index in the request, or where the search for `keyword` starts
    access: str = ""  # Redis's key flags, such as `RW access update`
    keyword: str = ""  # if set, the keys follow this keyword
    last: int = 0  # the last key's index relative to the first, or to the end if negative
    step: int = 1
    limit: int = 0  # if set, only the first 1/limit of the remaining arguments are keys
    has_numkeys: bool = False  # the argument at `first` is the number of keys that follow

    def find_keys(self, request: Request, option_lengths: dict[bytes, int]) -> Request | None:
        """Return the keys that this spec selects, or None if numkeys exceeds the arguments.

        `option_lengths` maps each option of the command to its number of arguments.

        The keys start at index `first`, or after `keyword`, and are `step` arguments apart. `last`
        is the last key's offset from the first, or from the end of the request if negative. With a
        `limit`, only the first 1/limit of that range are keys, as in XREAD.
        """
        first = self._index_after_keyword(request, option_lengths) if self.keyword else self.first
        if self.has_numkeys:
            count = max(parse_integer(request[first]) or 0, 0)
            keys = request[first + 1 : first + 1 + count * self.step : self.step]
            return keys if len(keys) == count else None
        end = len(request) + self.last + 1 if self.last < 0 else first + self.last + 1
        if self.limit:
            end = first + (end - first) // self.limit
        return request[first : end : self.step]

    def _index_after_keyword(self, request: Request, option_lengths: dict[bytes, int]) -> int:
        """Return the index after this spec's keyword, or the request's length if it is absent.

        The values of options are skipped, so that they are not mistaken for the keyword. If an
        option with a single key is repeated, the last one counts.

        The search starts at index `first`. A `last` of 0 means that the keyword is followed by a
        single key; otherwise the search stops at the first match.
        """
        index, key_index = self.first, len(request)
        while index < len(request) and (key_index == len(request) or not self.last):
            arg = request[index].upper()
            if arg == self.keyword.encode():
                key_index = index + 1
            index += option_lengths.get(arg, 1)
        return key_index

    def describe(self) -> Reply:
        """Return this key specification in the format of COMMAND INFO."""
        keyword_spec: dict[bytes, Reply] = {
            b"keyword": self.keyword.encode(),
            b"startfrom": self.first,
        }
        range_spec = {b"lastkey": self.last, b"keystep": self.step, b"limit": self.limit}
        return MapReply.of(
            {
                b"flags": access_flags_reply(self.access),
                b"begin_search": _typed_spec_reply(b"keyword", keyword_spec)
                if self.keyword
                else _typed_spec_reply(b"index", {b"index": self.first}),
                b"find_keys": _typed_spec_reply(
                    b"keynum", {b"keynumidx": 0, b"firstkey": 1, b"keystep": self.step}
                )
                if self.has_numkeys
                else _typed_spec_reply(b"range", range_spec),
            }
        )


def build_key_specs(
    command_name: str,
    arguments: Sequence[Argument],
    declared_access: Sequence[str],
    *,
    is_write: bool,
) -> tuple[KeySpec, ...]:
    """Derive a command's key specifications from its syntax.

    `declared_access` has the access flags for each spec, and its last item applies to any further
    specs. If it is empty, a `destination` is overwritten, and other keys are only read, unless the
    command is a write without a destination.
    """
    named_specs = list(_iter_key_specs(command_name, arguments))
    has_destination = any(argument_name == "destination" for argument_name, _ in named_specs)
    default_access = _UPDATE_ACCESS if is_write and not has_destination else READ_ACCESS
    specs: list[KeySpec] = []
    for index, (argument_name, spec) in enumerate(named_specs):
        access = OVERWRITE_ACCESS if argument_name == "destination" else default_access
        if declared_access:
            access = declared_access[min(index, len(declared_access) - 1)]
            access = f"RW {access}" if access[0].islower() else access
        specs.append(attrs.evolve(spec, access=access))
    return tuple(specs)


def _iter_key_specs(
    command_name: str, arguments: Sequence[Argument]
) -> Iterator[tuple[str, KeySpec]]:
    """Yield an argument name and a key spec, without access flags, for each key in the syntax.

    `command_name` is like `get` or `object|encoding`, and `arguments` is the command's parsed
    syntax. `position` tracks the index in a request at which each argument starts.

    An argument's `token` is the keyword before it, and a `block` is a group of arguments, such as
    `key value`. In a spec, a negative `last` counts from the end of the request.
    """
    position = len(command_name.split("|"))
    follows_numkeys = False
    for index, argument in enumerate(arguments):
        args_after = sum(later_argument.min_arg_count for later_argument in arguments[index + 1 :])
        for part in (argument, *argument.parts):
            if part.kind == "key" and part.token:
                # XREAD: half of the remaining arguments are keys, and half are IDs.
                last, limit = (-1, 2) if part.is_multiple else (0, 0)
                yield part.name, KeySpec(first=position, keyword=part.token, last=last, limit=limit)
        if argument.kind == "block" and argument.parts[0].kind == "key":
            step = len(argument.parts)
            if follows_numkeys:
                yield argument.name, KeySpec(first=position - 1, step=step, has_numkeys=True)
            else:
                yield argument.name, KeySpec(first=position, last=-1, step=step)
        elif argument.kind == "key" and follows_numkeys:
            yield argument.name, KeySpec(first=position - 1, has_numkeys=True)
        elif argument.kind == "key" and not argument.token:
            last = -1 - args_after if argument.is_multiple else 0
            yield argument.name, KeySpec(first=position, last=last)
        follows_numkeys = argument.name == "numkeys"
        if argument.has_variable_length and not argument.is_multiple:
            continue  # keys after an option are found by their keyword
        position += argument.min_arg_count


def access_flags_reply(access: str) -> Reply:
    """Convert space-separated access flags into a set reply."""
    return SetReply(tuple(Simple(flag) for flag in access.split()))


def _typed_spec_reply(spec_type: bytes, spec: Mapping[bytes, Reply]) -> Reply:
    """Return the `type` and `spec` map that COMMAND INFO uses in a key specification."""
    return MapReply.of({b"type": spec_type, b"spec": MapReply.of(spec)})
