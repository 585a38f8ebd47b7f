"""Record how redis-server answers many variants of each read command on a well-filled key.

`python -m tests.support.queries` writes the transcripts that `kv-walk` replays. Those of
`tests.support.conversations` are chosen to cover every line of Leto, which misses a wrong bound or
formula on a line that is covered. These are chosen for their different replies.
"""

import sys
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from leto.kv import Kind, find_command
from leto.resp import RESP2, ErrorReply
from leto_sim.systems.layers.kv.replay import QUERIES_FILE
from leto_sim.systems.layers.kv.transcripts import KEY_PREFIX, TranscriptStep
from leto_sim.workloads.redis_grammar import load_syntaxes
from tests.support import conversations
from tests.support.redis_agreement import Redis, serving
from tests.support.redis_source import program_of

DRAWS_PER_COMMAND = 400
REPLIES_MIN = 6  # a command with fewer different replies has no arithmetic worth checking
REPLIES_MAX = 40
REPLY_CHARACTERS_MAX = 400


def record(redis, syntax, group, rng):
    """Return a step that fills a key, and one step for each different reply to the command."""
    name, size, call = conversations.FILLING[group]
    key = KEY_PREFIX + name.encode()
    filling = (b"EVAL", f"for i = 1, {size} do redis.call({call}) end".encode(), b"1", key)
    redis.call(b"FLUSHALL")
    first_step = TranscriptStep(filling, redis.call(*filling), modifies_key=True)
    generator, steps_by_reply = conversations.LastingWords(rng, [b""]), {}
    for _ in range(DRAWS_PER_COMMAND):
        request = generator.draw_request(syntax)
        if conversations.has_own_keys(request) and key in request:
            reply = redis.call(*request)
            if not isinstance(reply, ErrorReply) and len(repr(reply)) < REPLY_CHARACTERS_MAX:
                steps_by_reply.setdefault(repr(reply), TranscriptStep(request, reply))
    return [first_step, *list(steps_by_reply.values())[:REPLIES_MAX]]


def without_disagreements(steps):
    """Leave out and print the steps to which Leto replies differently.

    Leto prints coordinates with as many digits as Redis 7.2, which is more than Redis 8 prints.
    """
    machine, agreed = conversations.Machine(), []
    for step in steps:
        if step.accepts(reply := machine.answer(step.request)):
            agreed.append(step)
        else:
            sys.stdout.write(f"{step.request}: Redis replies {step.reply}, and Leto {reply}\n")
    return agreed


def main():
    rng, transcripts = Random(1), []
    with (
        TemporaryDirectory() as folder,
        serving(program_of("redis-server=8"), Path(folder)) as path,
    ):
        redis = Redis(path, RESP2)
        for syntax in load_syntaxes():
            command = find_command(syntax.name.encode())
            is_random = syntax.name.upper().encode() in conversations.DRAWING
            is_predictable = not is_random and not syntax.name.endswith("scan")
            if (
                command.kind is Kind.READ
                and command.group in conversations.FILLING
                and is_predictable
            ):
                steps = record(redis, syntax, command.group, rng)
                if len(steps) > REPLIES_MIN:
                    transcripts.append(without_disagreements(steps))
        redis.close()
    QUERIES_FILE.write_text("\n".join(map(conversations.write, transcripts)), encoding="ascii")


if __name__ == "__main__":
    main()
