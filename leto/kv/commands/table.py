"""The table of commands: how one is declared, and found.

Responsible for what follows from a declaration, which stands above the command's function:

    command = CommandGroup("list")

    @command("LPOS key element [RANK rank]", "readonly; 6.0.6", "Return the index of an element")
    def lpos(keyspace: Keyspace, request: Request, _stamp_ms: int) -> Reply:

From the syntax follow the number of arguments and which of them are keys; from the flags, which are Redis's,
what answers the command, whom ACL rules let use it, and whether it may wait or make the data larger. `@dangerous`
among them is a category of ACL rules that does not follow from anything else. Last comes the version of Redis, or
of Leto, that has had the command first; and before it what is done to the keys, in Redis's words too, unless that is
usual: `write fast; insert; 1.0.0`.

What concerns connections and the node is declared in `leto.server`, which answers it.
"""

from __future__ import annotations

import enum
import re
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

import attrs

from leto.kv import errors
from leto.kv.commands.key_specs import KeySpec, build_key_specs
from leto.kv.commands.syntax import Argument, arity_of, parse_syntax
from leto.resp import ErrorReply, Reply, Request, Simple

if TYPE_CHECKING:
    from collections.abc import Callable, ValuesView

    from leto.kv.storage.databases import Databases
    from leto.kv.storage.keyspace import Keyspace
    from leto.kv.storage.prng import Prng
    from leto.steps import Incremental

    Function: TypeAlias = Callable[[Keyspace, Request, int], Reply | Incremental[Reply]]
    """What a command does: to a keyspace, with its words, at a stamp in milliseconds.

    A `Incremental` reply is made in steps, of which a read looks at a view.
    """
    RandomFunction: TypeAlias = Callable[[Keyspace, Request, Prng], Reply | Incremental[Reply]]
    """That of a read that draws chance."""
    DatabaseFunction: TypeAlias = Callable[
        [Databases, int, Request, int], Reply | Incremental[Reply]
    ]
    """That of a command on several databases, with the number of the client's."""

    BoundValue = TypeVar("BoundValue")
    SharedFunction: TypeAlias = Callable[
        [BoundValue, Keyspace, Request, int], Reply | Incremental[Reply]
    ]
    """The function of several commands; its first argument is what they differ in."""

    AnyFunction = TypeVar("AnyFunction", bound=Function)
    AnyRandomFunction = TypeVar("AnyRandomFunction", bound=RandomFunction)
    AnyDatabaseFunction = TypeVar("AnyDatabaseFunction", bound=DatabaseFunction)
    ServerHandler = TypeVar("ServerHandler")

REDIS_VERSION: Final = "7.4.0"
"""The Redis whose replies ours are like: clients choose their words by it."""

NEWEST_OPTIONS_LEVEL: Final = 4
"""The level of the options that Redis 8 and Valkey 9 have added to older commands.

Below this level a node answers them as older nodes do, with a syntax error: the log may hold such requests.
"""

_ACCESS_FLAGS: Final = frozenset(["RO", "RW", "OW", "RM", "access", "update", "insert", "delete"])
_FLAGS_EXCLUDED_FROM_HELP: Final = frozenset(["admin", "pubsub", "readonly", "write"])
_NAME: Final = re.compile(r"([A-Z_]+(?: [A-Z-]+(?![^ ]))?) ?(.*)")


class Kind(enum.Enum):
    """What answers a command, and after what."""

    WRITE = "write"  # the state machine, when the log has committed it
    READ = "read"  # the state machine, when a read index allows it
    CONNECTION = "connection"  # the client's connection, from what it knows itself
    SERVER = "server"  # the node: what it knows or does about itself and the cluster


@attrs.define(kw_only=True, eq=False)
class Command:
    """What is known of a command, or of a subcommand such as `client|list`."""

    name: str  # lower case, as clients read it
    syntax: str  # of what follows the name
    arguments: tuple[Argument, ...]
    arity: int  # with the name; negative: at least so many
    kind: Kind
    runs_in_machine: bool  # by the state machine
    is_blocking: bool  # and perhaps not at once
    flags: tuple[str, ...]  # Redis's words
    categories: tuple[str, ...]  # of ACL rules, that were declared
    key_specs: tuple[KeySpec, ...]  # of the keys
    first_key: int  # positions among the words, of those that are always there; 0: no keys
    last_key: int  # negative: from the end
    key_step: int
    group: str
    since: str  # Redis's version where the command is Redis's, else Leto's
    summary: str
    differs: str  # from Redis, for the page of commands; empty: in nothing
    level: int  # of the nodes that may find it in their log; see `COMMAND_LEVEL`
    # A write that has none of these words only reads. Empty: the command always writes.
    writes_with: frozenset[bytes]
    # Written when it is declared, as are its subcommands, by name. With none of these functions it is
    # done by the machine or the server.
    subcommands: dict[str, Command] = attrs.field(factory=dict)
    function: Function | None = None
    random_function: RandomFunction | None = None
    database_function: DatabaseFunction | None = None

    def accepts_arg_count(self, argument_count: int) -> bool:
        """Tell if so many arguments, with the name, are right."""
        return argument_count == self.arity or argument_count >= -self.arity > 0

    def kind_of(self, request: Request) -> Kind:
        """What answers this request: SORT that stores nothing is a read."""
        if self.writes_with and self.writes_with.isdisjoint(map(bytes.upper, request)):
            return Kind.READ
        return self.kind

    def keys_of(self, arguments: Request) -> Request:
        """Pick the keys out of the arguments."""
        if not self.first_key:
            return ()
        after = self.last_key + 1 if self.last_key > 0 else len(arguments) + self.last_key + 1
        return arguments[self.first_key : after : self.key_step]

    def subcommand_of(self, request: Request) -> Command:
        """The subcommand that a request is about, or the command itself."""
        if not self.subcommands or len(request) == 1:
            return self
        name = f"{self.name}|{request[1].decode('utf-8', 'replace').lower()}"
        return self.subcommands.get(name, self)

    # Decorators of what does it.

    def __call__(self, function: AnyFunction) -> AnyFunction:
        """Let this function do it."""
        self.function = function
        if "|" in self.name:
            _BY_NAME[self.name.partition("|")[0]].function = execute_subcommand
        return function

    def with_argument(
        self, value: BoundValue
    ) -> Callable[[SharedFunction[BoundValue]], SharedFunction[BoundValue]]:
        """Declare a function that several commands share: this command passes `value` first."""

        def declare(function: SharedFunction[BoundValue]) -> SharedFunction[BoundValue]:
            self.function = partial(function, value)
            return function

        return declare

    def with_prng(self, function: AnyRandomFunction) -> AnyRandomFunction:
        """Declare the function of a read that makes random choices."""
        self.random_function = function
        return function

    def with_databases(self, function: AnyDatabaseFunction) -> AnyDatabaseFunction:
        """Declare the function of a command that uses several databases."""
        self.database_function = function
        return function

    @staticmethod
    def server_handler(function: ServerHandler) -> ServerHandler:
        """Stand above a function of the server, which knows when to call it."""
        return function


_BY_NAME: Final[dict[str, Command]] = {}
# Both spellings that clients use need one look-up; any other needs two.
_BY_SPELLING: Final[dict[bytes, Command]] = {}
COMMANDS: Final[ValuesView[Command]] = _BY_NAME.values()
"""All that have been declared, without subcommands."""


def commands_by_name() -> list[Command]:
    """List the commands by name; `COMMANDS` has the order in which modules were imported."""
    return sorted(COMMANDS, key=lambda command: command.name)


def all_commands() -> list[Command]:
    """List the commands in the order of their names, each followed by its subcommands."""
    return [
        one for command in commands_by_name() for one in (command, *command.subcommands.values())
    ]


@attrs.frozen
class CommandGroup:
    """Declares commands that manuals list together."""

    name: str
    level: int = 2  # of its writes, unless they say another one
    kind: Kind | None = None  # of those that the machine does not execute

    def __call__(
        self,
        syntax: str,
        rules: str,
        summary: str,
        *,
        differs: str = "",
        level: int = 0,
        arity: int = 0,
        writes_with: str = "",
    ) -> Command:
        """Declare a command, or a subcommand of one that was declared before.

        Args:
            syntax: the name and what follows it, as `leto.kv.commands.syntax` reads it.
            rules: see above; a subcommand has the flags of its command, too.
            summary: what it does, as a command and without a full stop.
            differs: what is not as in Redis.
            level: the command level of the nodes that know it as a write; see `COMMAND_LEVEL`.
            arity: unless it follows from the syntax.
            writes_with: the options of a write without which it only reads.
        """
        found = _NAME.fullmatch(syntax)
        assert found is not None, f"no name: {syntax}"
        name, rest = found[1].lower().replace(" ", "|"), found[2]
        arguments = parse_syntax(rest)
        *told, since = rules.split("; ")
        accesses = told.pop() if told and told[-1].split()[0].strip(",") in _ACCESS_FLAGS else ""
        words = told[0] if told else ""
        said = [word for word in words.split() if word[0] != "@"]
        categories = tuple([word[1:] for word in words.split() if word[0] == "@"])
        container = _BY_NAME.get(name.partition("|")[0])
        if container is not None:
            said = [*container.flags, *said]
            categories = (*container.categories, *categories)
        is_write = "write" in said
        places = build_key_specs(
            name, arguments, accesses.split(", ") if accesses else (), is_write=is_write
        )
        fixed = [place for place in places if not (place.keyword or place.has_numkeys)]
        if len(fixed) < len(places) and "movablekeys" not in said:
            said.append("movablekeys")
        kind = self.kind or (Kind.WRITE if is_write else Kind.READ)
        command = Command(
            name=name,
            syntax=rest,
            arguments=arguments,
            arity=arity or arity_of(name, arguments),
            kind=kind,
            runs_in_machine=kind in {Kind.WRITE, Kind.READ},
            is_blocking="blocking" in said,
            flags=tuple(said),
            categories=categories,
            key_specs=places,
            first_key=fixed[0].first if fixed else 0,
            last_key=min(fixed[-1].last, 0) or fixed[-1].first if fixed else 0,
            key_step=fixed[0].step if fixed else 0,
            group=self.name,
            since=since,
            summary=summary,
            differs=differs,
            level=(level or self.level) if kind is Kind.WRITE else 1,
            writes_with=frozenset(writes_with.encode().split()),
        )
        _register(command)
        return command


def _register(command: Command) -> None:
    container = _BY_NAME.get(command.name.partition("|")[0])
    if "|" not in command.name:
        _BY_NAME[command.name] = command
        for spelling in (command.name, command.name.upper()):
            _BY_SPELLING[spelling.encode()] = command
        return
    assert container is not None, f"declare {command.name.partition('|')[0]} before {command.name}"
    if not container.subcommands:
        container.arity = -1 if container.arity == -1 else -2  # COMMAND alone has a meaning, too
        name = f"{container.name}|help"
        container.subcommands[name] = attrs.evolve(
            container,
            name=name,
            arity=2,
            summary="Print this help",
            subcommands={},
            flags=tuple(
                [flag for flag in container.flags if flag not in _FLAGS_EXCLUDED_FROM_HELP]
            ),
        )
    container.subcommands[command.name] = command
    if command.first_key:
        container.first_key, container.last_key, container.key_step = 2, 2, 1


def execute_subcommand(
    keyspace: Keyspace, request: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Do what a subcommand's function does."""
    asked = subcommand_for(request)
    if not isinstance(asked, Command):
        return asked
    if asked.function is None:  # it is about the node: a script has sent it
        return errors.not_a_log_command(asked.name)
    return asked.function(keyspace, request, stamp_ms)


def subcommand_for(request: Request) -> Command | Reply:
    """Look up what a request asks of a command with subcommands; else what HELP answers, or an error."""
    command = get_validated_command(request[0])
    asked = command.subcommand_of(request)
    is_right = asked is not command and asked.accepts_arg_count(len(request))
    return asked if is_right and not asked.name.endswith("|help") else help_or_error(request)


def help_or_error(request: Request) -> Reply:
    """What HELP says, or why a subcommand does nothing: there is none such, or it takes other words."""
    command = get_validated_command(request[0])
    asked = command.subcommand_of(request)
    if asked is command:
        return errors.unknown_subcommand(command.name, request[1])
    if not asked.name.endswith("|help") or len(request) != asked.arity:
        return errors.wrong_arity(asked.name)
    lines = [f"{command.name.upper()} <subcommand> [<arg> ...]. Subcommands are:"]
    for name, one in sorted(command.subcommands.items()):
        lines += f"{name.partition('|')[2].upper()} {one.syntax}".rstrip(), f"    {one.summary}."
    return tuple([Simple(line) for line in lines])


def find_command(name: bytes) -> Command | None:
    """Look a command up, in whatever case its name was sent."""
    return _BY_SPELLING.get(name) or _BY_SPELLING.get(name.upper())


def get_validated_command(name: bytes) -> Command:
    """Look up the command of a request that `command_for` has accepted."""
    return _BY_SPELLING.get(name) or _BY_SPELLING[name.upper()]


def command_for(request: Request) -> Command | ErrorReply:
    """Look up what a request asks for; an error if there is no such command, or not so."""
    name = request[0]
    # This repeats `find_command` and `accepts_arg_count`, to save two calls for each request.
    command = _BY_SPELLING.get(name) or _BY_SPELLING.get(name.upper())
    if command is None:
        return errors.unknown_command(request)
    count, arity = len(request), command.arity
    if count == arity or count >= -arity > 0:
        return command
    return errors.wrong_arity(command.name)
