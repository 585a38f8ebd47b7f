"""A machine whose fields are what is replicated, and whose commands change them.

Responsible for the base class of a program's own: it begins with what its fields say, and refuses changes
outside commands. How a command comes to all nodes is known to what runs it (`MachineContext.caller`).

A machine may stand in another one's field: it shares `MachineContext` with it, and its commands have its name
in front.
"""

import reprlib
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, cast

from leto.replicated.changes import ReadOnly, UndoLog
from leto.replicated.codec import NotPlain
from leto.replicated.converters import CURRENT_LEVEL
from leto.replicated.fields import Field, NestedMachine, fields_of, type_variables_of

if TYPE_CHECKING:
    from leto.replicated.commands import Caller

_raw_setattr: Final = object.__setattr__


class MachineContext:
    """What a machine and those in it have in common. Written by what runs them."""

    def __init__(self) -> None:
        self.undo_log = UndoLog()
        self.now_ms = 0  # the log's time
        self.version = 0  # of the program, that every node has
        self.level = CURRENT_LEVEL  # of how values are written and read; see `converters`
        self.caller: Caller | None = None  # has commands replicated


class Machine:
    """What is replicated: annotated attributes are its content, `@command` marks what changes it.

    An attribute holds a value that never changes (numbers, texts, bytes, tuples, frozen attrs
    values), or a dict, list or set of such, or a machine. Without a default it begins empty.

    Every node makes it alike. Outside its commands it can be read, as this node knows it, and not changed.
    """

    def __new__(cls, *_: object, **__: object) -> Self:
        """Let it begin with what its fields say: a class may have an `__init__` of its own."""
        machine = super().__new__(cls)
        _initialize(machine, MachineContext(), "", type_variables_of(cls))
        return machine

    @property
    def now_ms(self) -> int:
        """The log's time, in milliseconds since 1970: that of the last command, on every node."""
        return context_of(self).now_ms

    def __setattr__(self, name: str, value: object) -> None:
        if name == "__orig_class__":  # as Python tells what `Queue[str]()` is
            _initialize(self, context_of(self), self.__dict__["_path"], type_variables_of(value))
            return
        field = self.__dict__["_fields"].get(name)
        if isinstance(field, NestedMachine):
            raise NotPlain(f"{name} is a machine of its own: change what it holds")
        if field is None:
            kind = type(self).__name__
            raise AttributeError(f"{kind} has no field {name!r}: annotate it in the class")
        changes = context_of(self).undo_log
        if not changes.is_open:
            raise ReadOnly(f"only a @command may change {name}: here one node alone would change")
        content = field.to_stored(value, changes)
        changes.record(_raw_setattr, self, name, self.__dict__[name])
        _raw_setattr(self, name, content)

    def __repr__(self) -> str:
        shown = [
            f"{name}={reprlib.repr(self.__dict__[name])}"
            for name in self.__dict__["_fields"]
            if not name.startswith("_")
        ]
        return f"{type(self).__name__}({', '.join(shown)})"

    def __delattr__(self, name: str) -> None:
        raise ReadOnly(f"{name} is a field: it cannot be deleted")


MachineT = TypeVar("MachineT", bound=Machine)


def context_of(machine: Machine) -> MachineContext:
    """What it shares with the machines in it."""
    return cast("MachineContext", machine.__dict__["_common"])


def submit_command(
    machine: Machine,
    name: str,
    arguments: tuple[object, ...] | None,
    named: Mapping[str, object],
    call: str | None = None,
) -> object:
    """Have a command replicated: what a command does when it is called.

    Raises:
        TypeError: the machine is not replicated, or a command is at work.
    """
    caller, path = context_of(machine).caller, machine.__dict__["_path"]
    if caller is None:
        raise TypeError(
            f"{name} is a command: call it once the machine is replicated, and in no other command"
        )
    return caller.submit(path + name, arguments, named, call)


def clone_machine(machine: MachineT) -> MachineT:
    """Another machine that begins like this one."""
    twin = object.__new__(type(machine))
    _initialize(twin, MachineContext(), "", machine_type_variables(machine))
    for (_, owner, field), (_, other, _) in zip(
        walk_fields(machine), walk_fields(twin), strict=True
    ):
        content = owner.__dict__[field.name]
        _raw_setattr(other, field.name, field.to_stored(content, context_of(twin).undo_log))
    return twin


def machine_type_variables(machine: Machine) -> Mapping[Any, Any]:
    """What the type variables of its class stand for."""
    return cast("Mapping[Any, Any]", machine.__dict__["_variables"])


def walk_fields(machine: Machine) -> Iterator[tuple[str, Machine, Field]]:
    """All fields, of the machines in it too: the path of each, whose it is, and what it is."""
    path = machine.__dict__["_path"]
    for name, field in machine.__dict__["_fields"].items():
        if isinstance(field, NestedMachine):
            yield from walk_fields(machine.__dict__[name])
        else:
            yield path + name, machine, field


def walk_machines(machine: Machine) -> Iterator[tuple[str, Machine]]:
    """The machine and all machines in it, each with the prefix of the names of its commands."""
    yield machine.__dict__["_path"], machine
    for name, field in machine.__dict__["_fields"].items():
        if isinstance(field, NestedMachine):
            yield from walk_machines(machine.__dict__[name])


def convert_to_level(machine: Machine, level: int) -> None:
    """Have the machine, and those in it, hold and exchange values as nodes of that level do."""
    common = context_of(machine)
    if common.level == level:
        return
    common.level = level
    for _, owner in list(walk_machines(machine)):
        earlier, variables = owner.__dict__["_fields"], machine_type_variables(owner)
        fields = fields_of(type(owner), Machine, variables, level)
        for name, field in fields.items():
            if isinstance(field, Field):
                content = field.convert(owner.__dict__[name], earlier[name], common.undo_log)
                _raw_setattr(owner, name, content)
        _raw_setattr(owner, "_fields", fields)


def restore_field(machine: Machine, name: str, content: object) -> None:
    """Have a field hold what a snapshot said."""
    _raw_setattr(machine, name, content)


def _initialize(
    machine: Machine, common: MachineContext, path: str, variables: Mapping[Any, Any]
) -> None:
    fields = fields_of(type(machine), Machine, variables, common.level)
    _raw_setattr(machine, "_common", common)
    _raw_setattr(machine, "_path", path)
    _raw_setattr(machine, "_fields", fields)
    _raw_setattr(machine, "_variables", variables)
    for name, field in fields.items():
        if isinstance(field, NestedMachine):
            part = cast("Machine", object.__new__(field.kind))
            _initialize(part, common, f"{path}{name}.", field.variables)
            part.__init__()  # type: ignore[misc]  # as if it had been made here
            _raw_setattr(machine, name, part)
        else:
            _raw_setattr(machine, name, field.initial_value(common.undo_log))
