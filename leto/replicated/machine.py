"""A machine whose fields are what is replicated, and whose commands change them.

Responsible for the base class of a program's own: it begins with what its fields say, and refuses changes
outside commands. How a command comes to all nodes is known to what runs it (`Common.caller`).

A machine may stand in another one's field: it shares `Common` with it, and its commands have its name
in front.
"""

import reprlib
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, cast

from leto.replicated.changes import Changes, ReadOnly
from leto.replicated.codec import NotPlain
from leto.replicated.converters import NEWEST
from leto.replicated.fields import Field, Part, fields_of, variables_of

if TYPE_CHECKING:
    from leto.replicated.commands import Caller

_set: Final = object.__setattr__


class Common:
    """What a machine and those in it have in common. Written by what runs them."""

    def __init__(self) -> None:
        self.changes = Changes()
        self.now_ms = 0  # the log's time
        self.version = 0  # of the program, that every node has
        self.level = NEWEST  # of how values are written and read; see `converters`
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
        _begin(machine, Common(), "", variables_of(cls))
        return machine

    @property
    def now_ms(self) -> int:
        """The log's time, in milliseconds since 1970: that of the last command, on every node."""
        return common_of(self).now_ms

    def __setattr__(self, name: str, value: object) -> None:
        if name == "__orig_class__":  # as Python tells what `Queue[str]()` is
            _begin(self, common_of(self), self.__dict__["_path"], variables_of(value))
            return
        field = self.__dict__["_fields"].get(name)
        if isinstance(field, Part):
            raise NotPlain(f"{name} is a machine of its own: change what it holds")
        if field is None:
            kind = type(self).__name__
            raise AttributeError(f"{kind} has no field {name!r}: annotate it in the class")
        changes = common_of(self).changes
        if not changes.is_open:
            raise ReadOnly(f"only a @command may change {name}: here one node alone would change")
        content = field.hold(value, changes)
        changes.note(_set, self, name, self.__dict__[name])
        _set(self, name, content)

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


def common_of(machine: Machine) -> Common:
    """What it shares with the machines in it."""
    return cast("Common", machine.__dict__["_common"])


def ask(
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
    caller, path = common_of(machine).caller, machine.__dict__["_path"]
    if caller is None:
        raise TypeError(
            f"{name} is a command: call it once the machine is replicated, and in no other command"
        )
    return caller.ask(path + name, arguments, named, call)


def twin_of(machine: MachineT) -> MachineT:
    """Another machine that begins like this one."""
    twin = object.__new__(type(machine))
    _begin(twin, Common(), "", variables_in(machine))
    for (_, owner, field), (_, other, _) in zip(fields_in(machine), fields_in(twin), strict=True):
        content = owner.__dict__[field.name]
        _set(other, field.name, field.hold(content, common_of(twin).changes))
    return twin


def variables_in(machine: Machine) -> Mapping[Any, Any]:
    """What the type variables of its class stand for."""
    return cast("Mapping[Any, Any]", machine.__dict__["_variables"])


def fields_in(machine: Machine) -> Iterator[tuple[str, Machine, Field]]:
    """All fields, of the machines in it too: the path of each, whose it is, and what it is."""
    path = machine.__dict__["_path"]
    for name, field in machine.__dict__["_fields"].items():
        if isinstance(field, Part):
            yield from fields_in(machine.__dict__[name])
        else:
            yield path + name, machine, field


def machines_in(machine: Machine) -> Iterator[tuple[str, Machine]]:
    """The machine and all machines in it, each with the prefix of the names of its commands."""
    yield machine.__dict__["_path"], machine
    for name, field in machine.__dict__["_fields"].items():
        if isinstance(field, Part):
            yield from machines_in(machine.__dict__[name])


def reach_level(machine: Machine, level: int) -> None:
    """Have the machine, and those in it, hold and exchange values as nodes of that level do."""
    common = common_of(machine)
    if common.level == level:
        return
    common.level = level
    for _, owner in list(machines_in(machine)):
        earlier, variables = owner.__dict__["_fields"], variables_in(owner)
        fields = fields_of(type(owner), Machine, variables, level)
        for name, field in fields.items():
            if isinstance(field, Field):
                content = field.convert(owner.__dict__[name], earlier[name], common.changes)
                _set(owner, name, content)
        _set(owner, "_fields", fields)


def put(machine: Machine, name: str, content: object) -> None:
    """Have a field hold what a snapshot said."""
    _set(machine, name, content)


def _begin(machine: Machine, common: Common, path: str, variables: Mapping[Any, Any]) -> None:
    fields = fields_of(type(machine), Machine, variables, common.level)
    _set(machine, "_common", common)
    _set(machine, "_path", path)
    _set(machine, "_fields", fields)
    _set(machine, "_variables", variables)
    for name, field in fields.items():
        if isinstance(field, Part):
            part = cast("Machine", object.__new__(field.kind))
            _begin(part, common, f"{path}{name}.", field.variables)
            part.__init__()  # type: ignore[misc]  # as if it had been made here
            _set(machine, name, part)
        else:
            _set(machine, name, field.begin(common.changes))
