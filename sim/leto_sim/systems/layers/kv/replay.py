"""A quick replay of a session that was recorded from redis-server, on a new machine.

It checks nothing but the replies, so it is ten times as fast as a walk with a reference model. It
finds the mistakes in a command's own code, which the reference model shares.

Besides `conversations.txt`, it uses `queries.txt`, which has many variants of each
read command. `python -m tests.support.queries` recorded that file.
"""

from collections.abc import Sequence
from functools import cache, partial
from importlib.resources import files
from random import Random
from typing import Final

import attrs

from leto.control_commands import level_command
from leto.kv import KeyValueMachine
from leto.kv.lua import Sandbox
from leto.levels import COMMAND_LEVEL
from leto_sim.reports.trace import Journal
from leto_sim.systems.layers.kv.calls import is_scriptable
from leto_sim.systems.layers.kv.case_replay import ONE_COMMAND_SCRIPT
from leto_sim.systems.layers.kv.commands import ClientCommand
from leto_sim.systems.layers.kv.reference import execute_alone
from leto_sim.systems.layers.kv.transcripts import (
    TranscriptStep,
    load_transcripts,
    parse_transcript,
)

QUERIES_FILE: Final = files(__package__).joinpath("queries.txt")
_parse_once = cache(parse_transcript)


def replay_any_transcript(rng: Random, sandbox: Sandbox, now_ms: int, journal: Journal) -> None:
    """Replay a random recorded transcript on a new machine, and fail if a reply differs.

    Half of the time, each step that changes a key is sent in a script. Later reads then show
    whether the script's effects were logged completely.
    """
    machine = KeyValueMachine(sandbox=sandbox)
    machine.apply(level_command(COMMAND_LEVEL), now_ms)
    texts = load_transcripts() if rng.randrange(10) else _load_queries()
    uses_scripts = rng.randrange(2)
    for step in _parse_once(rng.choice(texts)):
        command = ClientCommand(0, step.request, step)
        if uses_scripts and _may_run_in_script(command, step):
            command = attrs.evolve(
                command, request=(b"EVAL", ONE_COMMAND_SCRIPT, b"0", *step.request)
            )
        journal.log_event("a new machine replays", partial(str, command))
        execute_alone(machine, command, now_ms)


def _may_run_in_script(command: ClientCommand, step: TranscriptStep) -> bool:
    """Return whether a step changes a key, and has the same reply when a script calls it."""
    return step.modifies_key and step.is_scriptable and is_scriptable(command)


@cache
def _load_queries() -> Sequence[str]:
    """Return the recorded sessions in `queries.txt`, each as unparsed text."""
    return QUERIES_FILE.read_text(encoding="ascii").strip().split("\n\n")
