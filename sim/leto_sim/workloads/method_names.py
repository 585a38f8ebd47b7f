"""The detection of a workload's method that has the wrong name.

Leto would call the inherited method instead, so the test would pass without its own check. A public
method is rejected if nothing in its class or its file uses it, and either its name resembles that
of an inherited method, or it has the form of a check.
"""

import dis
import linecache
import re
from annotationlib import Format
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from inspect import iscode, isfunction, signature
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Final

_OVERRIDABLE: Final = ("check", "draw", "encode", "final_requests")
_FORMER_NAMES: Final = {"judge": "check", "last_look": "final_requests"}


def reject_misnamed_methods(cls: type) -> None:
    """Raise `TypeError` for a method of a workload that seems meant to replace an inherited one."""
    bases_of_leto = [base for base in cls.__mro__ if base.__module__.startswith("leto_sim.")]
    members = {
        name: member
        for base in reversed(cls.__mro__)
        if base not in bases_of_leto
        for name, member in vars(base).items()
    }
    functions = {
        name: member.__func__ if isinstance(member, staticmethod | classmethod) else member
        for name, member in members.items()
    }
    methods = {name: each for name, each in functions.items() if isfunction(each)}
    inherited = [name for name in _OVERRIDABLE if name not in members]
    # An abstract `check` needs no guess, because the class then has no instances.
    inherits_check = "check" in inherited and not hasattr(
        getattr(cls, "check", None), "__isabstractmethod__"
    )
    for name, method in methods.items():
        if name.startswith("_") or any(name in vars(base) for base in bases_of_leto):
            continue
        meant = get_close_matches(_FORMER_NAMES.get(name, name), inherited, 1, cutoff=0.8)
        has_self = not isinstance(members[name], staticmethod)
        if inherits_check and _has_form_of_check(method, has_self=has_self):
            meant.append("check")
        if meant and not _is_used(name, methods):
            raise TypeError(
                f"Leto would never call {cls.__name__}.{name}: name it {meant[0]}, or _{name} if it"
                " is a helper"
            )


def _has_form_of_check(method: FunctionType, *, has_self: bool) -> bool:
    """Return whether a method takes one argument, and calls that `history` or returns nothing."""
    try:
        bound = signature(method, annotation_format=Format.STRING).bind(*[None] * (1 + has_self))
    except TypeError:
        return False
    return "history" in bound.arguments or all(
        before.argrepr == "None" and not instruction.is_jump_target
        for before, instruction in pairwise(dis.get_instructions(method))
        if instruction.opname == "RETURN_VALUE"
    )


def _is_used(name: str, methods: Mapping[str, FunctionType]) -> bool:
    """Return whether another method has this name in its code, or a method's file has `.name`."""
    if any(name in _names_in(each.__code__) for other, each in methods.items() if other != name):
        return True
    files = {each.__code__.co_filename for each in methods.values()}
    return any(re.search(rf"\.{name}\b", "".join(linecache.getlines(file))) for file in files)


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in filter(iscode, code.co_consts):
        yield from _names_in(inner)
