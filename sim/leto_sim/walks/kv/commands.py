"""Commands for a randomized test: a transcript recorded from Redis, or generated ones."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from random import Random
from typing import Final

import attrs

from leto.kv import Command, Kind, command_for, find_command
from leto.resp import Request
from leto_sim.server_level.applications.grammar import (
    KEY_TYPES,
    CommandSyntax,
    RequestGenerator,
    load_syntaxes,
)
from leto_sim.server_level.applications.transcripts import Step, load_transcripts, parse_transcript

# The twin cannot predict these: they need a server, or depend on how a value came to be stored.
_EXCLUDED_GROUPS: Final = frozenset({"scripting", "pubsub", "session"})
_EXCLUDED_COMMANDS: Final = frozenset({"object", "memory"})


@attrs.frozen
class ClientCommand:
    """A request, its database, and possibly the reply that redis-server gave."""

    db_index: int
    request: Request
    recorded: Step | None = None

    @property
    def definition(self) -> Command:
        command = command_for(self.request)
        assert isinstance(command, Command), "a server rejects all others before they are logged"
        return command

    @property
    def is_read(self) -> bool:
        return self.definition.kind_of(self.request) is Kind.READ

    def __str__(self) -> str:
        return f"{b' '.join(self.request)!r:.150} in database {self.db_index}"


class CommandSource:
    """The steps of a transcript, if the walk has one, and after them random commands."""

    def __init__(self, rng: Random, transcript: int | None, now_ms: Callable[[], int]) -> None:
        """Choose the run's databases and command types, and load transcript number `transcript`."""
        texts = load_transcripts()
        steps = () if transcript is None else parse_transcript(texts[transcript % len(texts)])
        self.recorded = deque(steps)
        self._rng = Random(0)  # seeded anew for each command
        self.generator = RequestGenerator(self._rng, now_ms, (b"",))
        self._db_indexes = rng.choice(((0,), (0,), (1,), (0, 0, 0, 1)))
        self._syntaxes = _draw_syntaxes(rng)

    def draw(self, rng: Random) -> ClientCommand:
        """Consume and return the transcript's next command, or else generate a valid random one."""
        if self.recorded:
            step = self.recorded.popleft()
            return ClientCommand(self._db_indexes[0], step.request, step)
        self._rng.seed(rng.getrandbits(32))
        while True:
            request = self.generator.draw_request(rng.choice(self._syntaxes))
            if isinstance(command_for(request), Command):
                return ClientCommand(rng.choice(self._db_indexes), request)


def _draw_syntaxes(rng: Random) -> Sequence[CommandSyntax]:
    """Choose some commands for one or two types, including ones that add data, and generic ones."""
    by_type = _syntaxes_by_type()
    chosen = rng.choices(by_type[None], k=rng.choice((0, 2, 4)))
    for key_type in rng.sample(KEY_TYPES, rng.choice((1, 1, 2))):
        pool = by_type[key_type]
        adding = [syntax for syntax in pool if "denyoom" in _definition_of(syntax).flags]
        count = rng.choice((3, 8, 20))
        chosen += (*adding[:1] * (1 + count // 6), *rng.choices(adding, k=2))
        chosen += rng.choices(pool, k=count)
    return chosen


@cache
def _syntaxes_by_type() -> Mapping[str | None, Sequence[CommandSyntax]]:
    """Group the usable commands by the types of their keys. None has those for any type."""
    usable = [
        syntax
        for syntax in load_syntaxes()
        if (command := _definition_of(syntax)).runs_in_machine
        and command.group not in _EXCLUDED_GROUPS
        and not (syntax.is_always_rejected or syntax.is_admin or syntax.name in _EXCLUDED_COMMANDS)
    ]
    typed = {
        name: [syntax for syntax in usable if repr(name) in repr(syntax.terms)]
        for name in KEY_TYPES
    }
    generic = [syntax for syntax in usable if not any(syntax in pool for pool in typed.values())]
    return {None: generic, **typed}  # type: ignore[dict-item]


def _definition_of(syntax: CommandSyntax) -> Command:
    """Return the command table's entry for a command of the test grammar."""
    command = find_command(syntax.name.encode())
    assert command is not None, f"{syntax.name} is in the grammar, but not in the command table"
    return command
