"""A quick replay of a session that was recorded from redis-server, on a new machine.

It checks nothing but the replies, so it is ten times as fast as a walk with a reference model. It
finds the mistakes in a command's own code, which the reference model shares.
"""

from functools import partial
from random import Random

from leto.control_commands import level_command
from leto.kv import KeyValueMachine
from leto.kv.lua import Sandbox
from leto.levels import COMMAND_LEVEL
from leto_sim.reports.trace import Journal
from leto_sim.server_level.applications.transcripts import load_transcripts, parse_transcript
from leto_sim.walks.kv.commands import ClientCommand
from leto_sim.walks.kv.reference import execute_alone


def replay_any_transcript(rng: Random, sandbox: Sandbox, now_ms: int, journal: Journal) -> None:
    """Replay a random recorded transcript on a new machine, and fail if a reply differs."""
    machine = KeyValueMachine(sandbox=sandbox)
    machine.apply(level_command(COMMAND_LEVEL), now_ms)
    for step in parse_transcript(rng.choice(load_transcripts())):
        command = ClientCommand(0, step.request, step)
        journal.log_event("a new machine replays", partial(str, command))
        execute_alone(machine, command, now_ms)
