"""Record random conversations with redis-server, and keep those that cover most of Leto.

`python -m tests.support.conversations` writes the replies that simulated clients expect. They come
from Redis 8 (`make servers`). A conversation is omitted if Leto replies differently.
"""

import json
import sys
import time
from bisect import insort
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import attrs

import leto.kv
from leto.control_commands import LEVEL, control_command
from leto.kv import COMMANDS, Command, KeyValueMachine, command_for, may_block
from leto.kv.commands.request_keys import keys_with_access
from leto.levels import COMMAND_LEVEL
from leto.resp import RESP2, ErrorReply, Simple, decode_reply, encode_reply
from leto_sim.systems.layers.kv import transcripts
from leto_sim.systems.layers.kv.transcripts import ANY, KEY_PREFIX, TranscriptStep
from leto_sim.workloads.redis_grammar import RequestGenerator, load_syntaxes
from tests.support.redis_agreement import Redis, execute, serving
from tests.support.redis_source import program_of

DRAWN = 2400
SHOWN_LEAST = 4  # new ones
ASKED_FOR_CHANCE = 200  # times: it may well take the same one of 25 again
# Of what a conversation is about; keys of any type are used besides.
SUBJECTS = (
    *("string bitmap", "string", "hash", "list", "set", "sorted-set", "stream", "geo"),
    *("bitmap", "set sorted-set", "list set sorted-set", "hyperloglog", "scripting"),
    *("hash", "hash", "hash string"),  # fields expire in many ways
)
GROUPS = {command.name: command.group for command in COMMANDS}
# Chance answers these, or another database, or a node of its own.
LEFT_OUT = frozenset(
    [
        "randomkey",
        "scan",
        "keys",
        "dump",
        "object",
        "move",
        "script",
        "function",
        "fcall",
        "fcall_ro",
        "evalsha",
        "evalsha_ro",
        "delifeq",
        "delete",
    ]
)
SCRIPTS = (
    b"return {redis.call('TYPE', KEYS[1]).ok, redis.pcall('INCR', KEYS[1]), {1.5, 'x', false, 2}}",
    b"redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('LRANGE', KEYS[1], 0, -1)",
    b"return cjson.encode({a = cjson.decode('[1, 2.5, null, \"x\"]'), b = ARGV[1] == 'a'})",
    b"return {struct.unpack('>I2', struct.pack('>I2', 513)), bit.band(7, 12), #cmsgpack.pack({1})}",
    b"if redis.call('EXISTS', KEYS[1]) == 1 then return redis.call('DEL', KEYS[1]) end return 'no'",
    b"return redis.error_reply('MY error')",
    b"""redis.call('SET', KEYS[1], 2 ^ 50 + #ARGV[1]) redis.call('APPEND', KEYS[1], 1 / 3)
return {redis.call('GET', KEYS[1]), 2 ^ 40, -7 % 3, tostring(2 ^ 60)}""",
    b"""local kept = redis.call('COPY', KEYS[1], KEYS[1], 'DB', 15, 'REPLACE')
local moved = redis.call('MOVE', KEYS[1], 15)
redis.call('SELECT', 15) return {kept, moved, redis.call('DEL', KEYS[1])}""",
)
# What fills a key, so that it holds many elements, by what a conversation is about.
FILLING = {
    "hash": ("hash1", 25, "'HSET', KEYS[1], i, i * 3"),
    "list": ("list1", 25, "'RPUSH', KEYS[1], i % 9"),
    "set": ("set1", 25, "'SADD', KEYS[1], i"),
    "sorted-set": ("scores1", 25, "'ZADD', KEYS[1], i % 9, i"),
    "stream": ("stream1", 120, "'XADD', KEYS[1], i .. '-1', 'f', i"),
    "geo": ("places1", 25, "'GEOADD', KEYS[1], i * 47 % 360 - 180, i * 31 % 160 - 80, i"),
}
READING = """redis.call('XGROUP', 'CREATE', KEYS[1], 'g1', 0)
return redis.call('XREADGROUP', 'GROUP', 'g1', 'ann', 'COUNT', 5, 'STREAMS', KEYS[1], '>')"""
FIELDS = (b"FIELDS", b"4", b"f", b"g", b"h", b"n")  # all that the grammar knows
FILLED = 0.5  # the share of conversations
FEW = 0.6  # the same, of those with few kinds of commands
TIDYING = (
    b"SORT",
    b"SORT_RO",
    b"PFCOUNT",
    b"PFMERGE",
)  # they may hold a value in another way from then on
DRAWING = (b"SPOP", b"SRANDMEMBER", b"HRANDFIELD", b"ZRANDMEMBER")
NOTHING = (None, 0, (), -2)
NOTHING_KEPT = 0.2  # the share of answers that say that nothing is there
LOOKS = {
    "string": (b"GET",),
    "hash": (b"HGETALL",),
    "list": (b"LRANGE", b"0", b"-1"),
    "set": (b"SMEMBERS",),
    "zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    "stream": (b"XREVRANGE", b"+", b"-", b"COUNT", b"5"),
}


class LastingWords(RequestGenerator):
    """Keys live for years, or not at all; and nobody waits for long."""

    def __init__(self, rng, dumps):
        super().__init__(rng, lambda: 20_000_000_000_000, (KEY_PREFIX,))
        self.values_from_replies["dump"] = rng.choice(dumps)
        self._generators |= {
            "seconds": lambda: rng.choice((b"100000000", b"200000000", b"300000000", b"0")),
            "ms": lambda: rng.choice((b"100000000000", b"200000000000", b"300000000000")),
            "second": lambda: rng.choice((b"20000000000", b"20000000009", b"1")),
            "instant": lambda: rng.choice((b"20000000000000", b"20000000009000", b"1")),
            "timeout": lambda: b"0.01",
            "script": lambda: rng.choice(SCRIPTS),
        }

    def draw_request(self, form):
        words = list(super().draw_request(form))
        for at, word in enumerate(words[:-1]):
            if word in {b"BLOCK", b"IDLE"}:
                words[at + 1] = b"0" if form.name == "xpending" else b"1"
        if form.name == "restore":
            words[2:3] = [self._rng.choice((b"0", b"100000000000"))]
        if form.name in {"xclaim", "xautoclaim"}:
            words[4:5] = [b"0"]
        return tuple(words)


def draw(rng, dumps):
    words, subject = LastingWords(rng, dumps), rng.choice(SUBJECTS).split()
    known = [form for form in load_syntaxes() if form.name not in LEFT_OUT and form.name in GROUPS]
    of_subject = [form for form in known if GROUPS[form.name] in subject]
    if rng.random() < FEW:  # so that one meets what another has done
        of_subject = rng.sample(of_subject, min(len(of_subject), rng.randint(4, 10)))
    of_keys = [form for form in known if GROUPS[form.name] == "generic"]
    requests = [
        words.draw_request(rng.choice(of_subject if rng.random() < 0.75 else of_keys))
        for _ in range(rng.randint(15, 40))
    ]
    if rng.random() < FILLED and subject[0] in FILLING:
        name, size, call = FILLING[subject[0]]
        script = f"for i = 1, {size} do redis.call({call}) end {READING * (name == 'stream1')}"
        requests.insert(0, (b"EVAL", script.encode(), b"1", KEY_PREFIX + name.encode()))
    if rng.random() < FILLED and subject[0] == "hash":
        fields = b"FIELDS 3 f 1 g 2.5 n 7".split()
        requests.insert(0, (b"HSETEX", KEY_PREFIX + b"hash2", b"EX", b"100000000", *fields))
    return [one for one in requests if has_own_keys(one) and not one[-1].endswith(b"*")]


def shape(request, reply):
    """How something was asked, and what kind of answer it had."""
    options = tuple(word for word in request[1:] if word.isalpha() and word.isupper())
    match reply:
        case ErrorReply(message=message):
            kind = message.split()[0]
        case tuple():
            kind = min(len(reply), 2)
        case int():
            kind = min(abs(reply), 2), reply < 0
        case _:
            kind = reply is None
    return request[0], options, kind


def keys_of(request):
    """The keys of a request, wherever they stand."""
    command = command_for(request)
    found = () if isinstance(command, ErrorReply) else keys_with_access(command, request)
    return [key for key, _ in found or ()]


def has_own_keys(request):
    command = command_for(request)
    keys = keys_of(request)
    if isinstance(command, Command) and command.is_blocking and may_block(request):
        return False  # a node may not know yet what another one has answered
    return bool(keys) and all(key.startswith(KEY_PREFIX) for key in keys) and b"DB" not in request


def dumped(redis):
    for request in (b"SET k v", b"RPUSH k 1 2", b"HSET k f v", b"SADD k a b", b"ZADD k 1 a"):
        redis.call(b"DEL", b"k")
        redis.call(*request.split())
        yield redis.call(b"DUMP", b"k")


def held(redis, keys):
    return [(redis.call(b"PEXPIRETIME", key), _content(redis, key)) for key in keys]


def _content(redis, key):
    """Redis may hold the same in another way, or in another order, at any time."""
    match redis.call(b"TYPE", key).text:
        case "set":
            return sorted(redis.call(b"SMEMBERS", key))
        case "hash":
            pairs = sorted(zip(*[iter(redis.call(b"HGETALL", key))] * 2, strict=True))
            return pairs, redis.call(b"HPEXPIRETIME", key, *FIELDS)
        case "list":
            return redis.call(b"LRANGE", key, b"0", b"-1")
        case "zset":
            return redis.call(b"ZRANGE", key, b"0", b"-1", b"WITHSCORES")
        case _:
            return redis.call(b"DUMP", key)


def ask_all(redis, requests, rng):
    """Redis's answers, and at last how it holds each key."""
    redis.call(b"FLUSHALL")
    keys = dict.fromkeys(word for one in requests for word in one if word.startswith(KEY_PREFIX))
    steps = []
    for request in requests:
        before = held(redis, keys)
        reply = redis.call(*request)
        is_tidied = isinstance(reply, ErrorReply) or (
            request[0] in TIDYING and b"STORE" not in request
        )
        touches = held(redis, keys) != before and not is_tidied
        if touches or reply not in NOTHING or rng.random() < NOTHING_KEPT:
            steps.append(TranscriptStep(request, reply, touches))
        is_write = not TranscriptStep(request, reply).is_read and (touches or reply not in NOTHING)
        for was, key in zip(before, keys, strict=True):
            if is_write and key in request and not isinstance(reply, ErrorReply):
                steps += [
                    TranscriptStep(look, redis.call(*look))
                    for look in _looks_after(redis, key, *was)
                ]
    looks = [(b"EXISTS", *keys)]
    for key in keys:
        if (kind := redis.call(b"TYPE", key).text) in LOOKS:
            look, *words = LOOKS[kind]
            looks += [(look, key, *words), (b"TTL", key)]
    return steps + [TranscriptStep(look, redis.call(*look)) for look in looks]


def _looks_after(redis, key, due, content):
    """What shows the effects of a write that its reply does not show."""
    if due > 0:
        yield b"TTL", key
    if isinstance(content, tuple) and any(isinstance(one, int) and one > 0 for one in content[-1]):
        yield b"HTTL", key, *FIELDS
    if content is None and not redis.call(b"EXISTS", key):
        yield b"TYPE", key


def settle(redis, steps):
    """Asks again, later: what is answered otherwise is a matter of chance or time."""
    has_chance = any(step.name in DRAWING for step in steps)
    for _ in range(ASKED_FOR_CHANCE if has_chance else 1):
        redis.call(b"FLUSHALL")
        steps = [_asked_again(redis, step) for step in steps]
    return steps


def _asked_again(redis, step):
    if step.name in {b"XPENDING", b"XINFO"}:
        time.sleep(0.002)
    return attrs.evolve(step, reply=_settled(step.reply, redis.call(*step.request)))


def _settled(one, other):
    if isinstance(one, tuple) and isinstance(other, tuple) and len(one) == len(other):
        return tuple(map(_settled, one, other))
    return one if one == other else ANY


class Machine:
    def __init__(self, now_ms=lambda: int(time.time() * 1000)):
        self._machine, self._now_ms = KeyValueMachine(), now_ms
        self._machine.apply(control_command(LEVEL, b"%d" % COMMAND_LEVEL), 0)

    def has_expiring(self, keys):
        times = [self.answer((b"HTTL", key, *FIELDS)) for key in keys]
        of_fields = any(isinstance(one, tuple) and max(one) > 0 for one in times)
        return of_fields or any(self._machine.key_expires_at_ms(0, key) is not None for key in keys)

    def answer(self, request):
        reply = execute(self._machine, request, self._now_ms())
        return decode_reply(encode_reply(reply, RESP2))


def lines_of(steps):
    """Which line of Leto's machine follows which, in each command; None if it answers otherwise."""
    folder, found, name = str(Path(leto.kv.__file__).parent), set(), b""

    def trace(frame, _event, _argument):
        file, before = frame.f_code.co_filename, 0

        def line(frame, _event, _argument):
            nonlocal before
            found.add((name, file, before, frame.f_lineno))
            before = frame.f_lineno
            return line

        return line if file.startswith(folder) else None

    began_ms = int(time.time() * 1000)
    for pause_ms in (0, 100_000):
        paced = Machine(count(began_ms, pause_ms).__next__)
        if not all(step.accepts(paced.answer(step.request)) for step in steps):
            return None  # the answers depend on how fast the requests come
    machine = Machine()
    is_filled = steps[0].request[1].startswith(b"for ")
    sys.settrace(trace)
    try:
        for step in steps:
            name = step.request[0]
            found.add((is_filled, *shape(step.request, step.reply)))
            if step.modifies_key and machine.has_expiring(keys_of(step.request)):
                found |= {(name, "what expires", number) for number in range(SHOWN_LEAST)}
            if not step.accepts(machine.answer(step.request)):
                return None
    finally:
        sys.settrace(None)
    return found


def choose(drawn):
    """The fewest that show all lines, or nearly: the one that shows most comes first."""
    left = sorted(drawn, key=lambda one: len(one[1]))
    shown = set()
    while left:
        steps, found = left.pop()
        new = found - shown
        if left and len(new) < len(left[-1][1]):  # another one may show more by now
            insort(left, (steps, new), key=lambda one: len(one[1]))
        elif len(new) < SHOWN_LEAST:
            return
        else:
            shown |= new
            yield steps


def write(steps):
    """A step a line: the words of the request, and the reply; behind a star if it touches a key."""
    lines = [[*[word.decode("latin-1") for word in one.request], _text(one.reply)] for one in steps]
    stars = ["*" * one.modifies_key for one in steps]
    return "".join(f"{star}{json.dumps(line)}\n" for star, line in zip(stars, lines, strict=True))


def _text(reply):
    match reply:
        case bytes():
            return reply.decode("latin-1")
        case Simple(text=text):
            return {"is": text}
        case ErrorReply(message=message):
            return {"error": message}
        case tuple():
            return [_text(one) for one in reply]
        case _:
            return reply


def main():
    rng, drawn = Random(1), []
    with (
        TemporaryDirectory() as folder,
        serving(program_of("redis-server=8"), Path(folder)) as path,
    ):
        redis = Redis(path, RESP2)
        dumps = list(dumped(redis))
        for _ in range(DRAWN):
            steps = settle(redis, ask_all(redis, draw(rng, dumps), rng))
            told = transcripts.parse_transcript(write(steps), b"0:1:")  # as clients will ask
            if found := lines_of(told):
                drawn.append((steps, found))
        redis.close()
    chosen = list(choose(drawn))
    kept = f"{len(chosen)} are kept, {sum(map(len, chosen))} steps"
    sys.stdout.write(f"{len(drawn)} of {DRAWN} agree, {kept}\n")
    transcripts.FILE.write_text("\n".join(map(write, chosen)), encoding="ascii")


if __name__ == "__main__":
    main()
