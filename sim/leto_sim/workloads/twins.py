"""The copy of a machine on which dry runs take place, so that they leave no trace."""

import operator
import sys
from collections.abc import Callable
from functools import cached_property, lru_cache, partial
from typing import Any

from leto.replicated import Machine
from leto.replicated.machine import context_of, walk_fields
from leto_sim.workloads.large_numbers import LargeNumbers
from leto_sim.workloads.plain_objects import PlainObject


class CannotCopy(Exception):
    """The error for a machine whose fields `deepcopy` cannot copy."""


class Twin:
    """A copy of a machine, into which the machine's fields are copied before each dry run.

    A dry run calls the body of its command as `wrapper(body)`.
    """

    def __init__(self, machine: Machine, wrapper: Callable[..., object] = operator.call) -> None:
        self._machine, self._wrapper = machine, wrapper

    @property
    def fields(self) -> dict[str, Any]:
        """The value of each field, by its path. Read it right after a dry run."""
        return self._copy.fields

    def run(self, name: str, numbers: LargeNumbers, now_ms: int | None = None) -> object:
        """Return the result or exception of a command, at the machine's time or at `now_ms`.

        Raises:
            MayLoop: One of the large numbers among the arguments may bound a loop.
            CannotCopy: Python cannot copy one of the program's values.
        """
        context, owners = context_of(self._machine), walk_fields(self._machine)
        try:
            self._copy.context.now_ms = context.now_ms if now_ms is None else now_ms
            self._copy.context.version = context.version
            self._copy.copy_fields({path: vars(owner)[field.name] for path, owner, field in owners})
        except Exception as error:
            raise CannotCopy from error
        return numbers.run(partial(self._wrapper, self._copy.bind_call(name, numbers.arguments)))

    @cached_property
    def _copy(self) -> PlainObject:
        cls: type = type(self._machine)
        return _plain_object_of(cls, len(sys.modules))


@lru_cache(maxsize=8)  # a test makes thousands of machines
def _plain_object_of(cls: type[Machine], _module_count: int) -> PlainObject:
    """Return a new one after an import, which may have given a type a mutable subclass."""
    return PlainObject(Machine.__new__(cls))
