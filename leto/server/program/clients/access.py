"""The permissions of a client with only `client_secret`: public names, and Leto's leases."""

from typing import Final

from leto.replicated import Machine
from leto.replicated.commands import Command
from leto.replicated.machine import walk_machines
from leto.replicated.schema.model import Schema

_LOCKS_FIELD: Final = "_leases"
_LIBRARY_PREFIX: Final = "leto_adapters."


def is_public(path: str) -> bool:
    """Return whether no part of a dotted name begins with an underscore."""
    return not path.startswith("_") and "._" not in path


def visible_schema(schema: Schema, *, is_restricted: bool) -> Schema:
    """Return a schema for a client. A default such as `token_hex()` is also the field's value."""
    return schema.with_hidden_defaults(is_public) if is_restricted else schema


class PublicNames:
    """The fields and commands of one class that every client may use."""

    def __init__(self, machine: Machine) -> None:
        self._lock_fields, self._lease_commands = set[str](), set[str]()
        for path, owner in walk_machines(machine):
            if is_public(path):
                self._lock_fields.add(path + _LOCKS_FIELD)
                self._lease_commands.update(path + name for name in _own_commands(type(owner)))

    def has_field(self, path: str) -> bool:
        """Return whether a field is public, or holds locks."""
        return is_public(path) or path in self._lock_fields

    def has_command(self, name: str) -> bool:
        """Return whether a command is public, or serves locks or jobs."""
        return is_public(name) or name in self._lease_commands


def _own_commands(cls: type) -> list[str]:
    """Return the commands that a class has inherited from Leto's classes."""
    return [
        name
        for name in dir(cls)
        if isinstance(command := getattr(cls, name, None), Command)
        and str(command.function.__module__).startswith(_LIBRARY_PREFIX)
    ]
