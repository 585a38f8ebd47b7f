"""A call of a command as bytes, what does it on every node, and its answer.

Responsible for what a call comes to: a result, or the exception that the command has raised, which is the
caller's answer too. Then nothing has changed.

    call    [name, [arguments], {arguments by name}]      JSON; the last only if there are any
    answer  [result], or of an exception what `raised` writes
"""

from collections.abc import Callable, Mapping
from typing import Any, cast

import attrs

from leto.recursion_limit import call_with_full_stack
from leto.replicated import side_effects
from leto.replicated.codec import Codec, NotPlain, Type
from leto.replicated.commands import Command, Signature
from leto.replicated.converters import CURRENT_LEVEL, LEGACY_LEVEL
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.exceptions import decode_exception, encode_exception
from leto.replicated.machine import Machine, context_of, machine_type_variables, walk_machines
from leto.replicated.side_effects import Variable, find_external_variables
from leto.replicated.values import codec_of, describe_unknown_type, substitute_type_variables


class UnknownCommand(Exception):
    """The log has a command that this program does not know: it is older than the others."""


@attrs.frozen
class Call:
    """A command that is to be done."""

    name: str
    since: int
    body: bytes


@attrs.frozen
class Codecs:
    """How the arguments and the result of a command are written."""

    positional: tuple[Codec, ...]
    by_name: Mapping[str, Codec]
    result: Codec

    @classmethod
    def from_signature(
        cls, signature: Signature, variables: Mapping[Any, Type], level: int
    ) -> "Codecs":
        """Those of a level.

        Raises:
            NotPlain: some cannot be written.
        """
        return cls(
            tuple(
                [
                    codec_of(substitute_type_variables(kind, variables), level)
                    for kind in signature.positional
                ]
            ),
            {
                name: codec_of(substitute_type_variables(kind, variables), level)
                for name, kind in signature.by_name.items()
            },
            codec_of(substitute_type_variables(signature.result, variables), level),
        )


@attrs.frozen(kw_only=True)
class CommandEntry:
    """A command of one machine."""

    owner: Machine
    function: Callable[..., object]
    check: Callable[[tuple[object, ...], Mapping[str, object]], None]
    since: int
    codecs: Mapping[int, Codecs]  # by level
    external_variables: list[Variable]  # what it could change, and must not

    @classmethod
    def from_command(cls, owner: Machine, command: Command[Any, Any, Any]) -> "CommandEntry":
        """Find out how its arguments and its result are written.

        Raises:
            NotPlain: they cannot be.
        """
        name = command.function.__qualname__
        try:
            signature, variables = command.signature, machine_type_variables(owner)
            return cls(
                owner=owner,
                function=command.function,
                check=signature.check,
                since=command.since,
                codecs={
                    level: Codecs.from_signature(signature, variables, level)
                    for level in (LEGACY_LEVEL, CURRENT_LEVEL)
                },
                external_variables=find_external_variables(
                    command, cast("Any", type(owner)), frozenset(owner.__dict__["_fields"])
                ),
            )
        except NameError as error:
            raise NotPlain(f"{name}: {describe_unknown_type(error)}") from error
        except NotPlain as error:
            raise NotPlain(f"{name}: {error}") from error


class CommandTable:
    """The commands of a machine, and of the machines in it, by name."""

    def __init__(self, machine: Machine) -> None:
        self._context = context_of(machine)
        self._class_name = type(machine).__name__
        self._entries: dict[str, CommandEntry] = {}
        for path, owner in walk_machines(machine):
            for name in dir(type(owner)):
                command = getattr(type(owner), name)
                if isinstance(command, Command):
                    self._entries[path + name] = CommandEntry.from_command(owner, command)

    @property
    def version(self) -> int:
        """Of the program: the greatest `since` of its commands."""
        return max((entry.since for entry in self._entries.values()), default=1)

    def names(self, since: int | None = None) -> list[str]:
        """The commands that a version of the program has; without one, all."""
        return [
            name for name, entry in self._entries.items() if since is None or entry.since <= since
        ]

    def parameters(self, name: str) -> Mapping[str, Type]:
        """What a command takes: the type of each parameter, by its name."""
        return {
            key: codec.kind
            for key, codec in self._entries[name].codecs[CURRENT_LEVEL].by_name.items()
        }

    def build_call(
        self, name: str, arguments: tuple[object, ...], by_name: Mapping[str, object]
    ) -> Call:
        """Write a call down.

        Raises:
            TypeError: the command does not take that; `NotPlain` if it cannot be written.
        """
        entry = self._entries[name]
        entry.check(arguments, by_name)
        codecs = entry.codecs[self._context.level]
        try:
            placed = [
                codec.encode(value)
                for codec, value in zip(codecs.positional, arguments, strict=False)
            ]
            rest = {key: codecs.by_name[key].encode(value) for key, value in by_name.items()}
        except NotPlain as error:
            raise NotPlain(f"{name}: {error}") from error
        return Call(name, entry.since, encode_call(name, placed, rest))

    def perform(self, body: bytes, raises: type[Exception] = UnknownCommand) -> bytes:
        """Do a call; its answer.

        Raises:
            UnknownCommand: nothing has been done.
            Exception: the same, of the kind that is not an answer to this caller.
        """
        changes = self._context.undo_log
        changes.begin()
        try:
            try:
                answer = self._execute(body)
            except RecursionError:
                changes.roll_back()
                changes.begin()
                answer = call_with_full_stack(lambda: self._execute(body))
        except (UnknownCommand, raises):
            changes.roll_back()
            raise
        except Exception as error:  # noqa: BLE001 - the caller's answer
            changes.roll_back()
            return encode_exception(error, self._context.level)
        changes.commit()
        return answer

    def decode_result(self, name: str, answer: bytes) -> Any:  # noqa: ANN401 - of the command's type
        """What the caller gets.

        Raises:
            Exception: what the command raised.
        """
        return self._entries[name].codecs[CURRENT_LEVEL].result.decode(decode_response(answer))

    def _execute(self, body: bytes) -> bytes:
        name, placed, *rest = from_bytes(body)
        entry = self._entries.get(name)
        if entry is None:
            raise UnknownCommand(
                f"the log has the command {name!r}, which {self._class_name} does not know: start the"
                " version of the program that does. Marked @command(since=...), it would have"
                " waited until every node knows it"
            )
        codecs = entry.codecs[self._context.level]
        arguments = [
            codec.decode(one) for codec, one in zip(codecs.positional, placed, strict=False)
        ]
        by_name = (
            {key: codecs.by_name[key].decode(one) for key, one in rest[0].items()} if rest else {}
        )
        # Earlier releases do not look: this one does the same until all nodes have it.
        kept = (
            side_effects.save_values(entry.external_variables)
            if self._context.level >= CURRENT_LEVEL
            else []
        )
        try:
            result = entry.function(entry.owner, *arguments, **by_name)
        finally:
            changed = side_effects.restore_values(kept)
        side_effects.raise_if_changed(changed, type(entry.owner).__name__)
        return to_bytes([codecs.result.encode(result)])


def encode_call(name: str, arguments: list[object], by_name: Mapping[str, object]) -> bytes:
    """The bytes of a call, of which the arguments are JSON already."""
    return to_bytes([name, arguments, dict(by_name)] if by_name else [name, arguments])


def comparable_outcome(answer: bytes) -> bytes:
    """What is the same on every node: of an exception its class alone, since texts differ with Python."""
    return answer if answer.startswith(b"[") else cast("str", from_bytes(answer)["raised"]).encode()


def decode_response(answer: bytes) -> object:
    """The result in an answer, as plain data.

    Raises:
        Exception: what the command raised; see `raised`.
    """
    said = from_bytes(answer)
    if isinstance(said, list):
        return cast("object", said[0])
    raise decode_exception(said)
