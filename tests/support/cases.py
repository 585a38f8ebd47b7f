"""Choose single commands that cover Leto's conditions, and record what redis-server does for them.

`python -m tests.support.cases` writes the cases that `kv-walk` replays. It needs Redis 8
(`make servers`) and a C compiler, with which it stops that server's clock. It prints each outcome
that differs in Leto, and leaves that part of it out of the file: read them all.
"""

import os
import subprocess
import sys
from contextlib import contextmanager
from itertools import combinations
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch
from zlib import crc32

import leto.kv
from leto.kv import Command, command_for, find_command
from leto.kv.lua import Sandbox
from leto.resp import RESP2, RESP3, ErrorReply, ReplySplitter, encode_reply, encode_request
from leto_sim.systems.layers.kv import cases
from leto_sim.systems.layers.kv.case_replay import CaseMachine
from leto_sim.systems.layers.kv.cases import ANY_REST, Case, CaseOutcome
from leto_sim.workloads.redis_grammar import RequestGenerator, load_syntaxes
from tests.support import conditions, conversations
from tests.support.redis_agreement import Redis, serving
from tests.support.redis_source import program_of

GROUPS = "string bitmap hyperloglog hash list set sorted-set stream geo generic".split()  # noqa: SIM905
LEFT_OUT = ("dump", "object", "delete", "delifeq")
FRUITLESS_DRAWS_MAX = 200  # in a row, before the next command is taken
DIFFERENT_REPLIES_MAX = 24  # they show a wrong formula, which no condition does
EXTREME_SHARE = 0.25
EXTREME_INTEGERS = (
    *b"0 -1 4294967296 9223372036854775807 -9223372036854775807 -9223372036854775808".split(),
    *b"9223372036854775808 9223372036854775 -9223372036854776 01 inf nan".split(),
)
EXTREME_OTHERS = (
    *b"0-0 18446744073709551615-18446744073709551615 (18446744073709551615-18446744073709551615".split(),
    *b"(0-0 -0 1e308 -inf nan ( [ u64 #9223372036854775807".split(),
)
REPETITIONS_OF_RANDOM = 30
CLOCK_SOURCE = """
#include <fcntl.h>
#include <sys/time.h>
#include <unistd.h>
int gettimeofday(struct timeval *time, void *zone) {
    static int file;
    long long ms = 0;
    if (!file) file = open("clock", O_RDONLY);
    if (pread(file, &ms, sizeof ms, 0) < 0) return -1;
    *time = (struct timeval){ms / 1000, ms % 1000 * 1000};
    return 0;
}"""


def with_extreme_argument(request, rng):
    """Replace a number or a bound with an extreme one, or repeat or drop an argument."""
    numeric = [
        index
        for index, argument in enumerate(request)
        if argument.lstrip(b"-+([#ui")[:1].isdigit() or argument.endswith(b"inf")
    ]
    index = rng.randrange(1, len(request))
    if numeric and rng.randrange(5):
        index = rng.choice(numeric)
        is_integer = request[index].lstrip(b"-").isdigit() and rng.randrange(8)
        replacement = [rng.choice(EXTREME_INTEGERS if is_integer else EXTREME_OTHERS)]
    else:
        replacement = rng.choice(([], [request[index], *request[index : index + 2][::-1]]))
    return (*request[:index], *replacement, *request[index + 1 :])


def is_recordable(request):
    """Return whether a request reaches the machine, and Redis does not reply without end."""
    is_endless = request[0] in conversations.DRAWING and any(
        argument.startswith(b"-9") and not argument.endswith(b"8") for argument in request
    )
    return isinstance(command_for(request), Command) and not is_endless and Case(request).keys


def features_of(case, sandbox):
    """Return what a case shows: conditions of the code, and its keys, options and extremes."""
    machine = CaseMachine(case, sandbox)
    conditions.seen.clear()
    reply = machine.reply()
    features = set(conditions.seen)
    if not isinstance(reply, ErrorReply):
        request, kind = case.request, conversations.shape(case.request, reply)[2]
        options = sorted({word for word in request[1:] if word.isalpha() and word.isupper()})
        keys = [word for word in request if word in case.keys]
        own_keys = [key for key in keys[:2] if key[:-1] == keys[0][:-1]]
        features |= {
            ("reply", crc32(encode_reply(reply, RESP3)) % DIFFERENT_REPLIES_MAX),
            *((option, kind) for option in options),
            *combinations(options, 2),
            *((index, key[-1]) for index, key in enumerate(own_keys)),
            *((key[-1], "twice") for key in keys[:1] if key in keys[1:]),
            *(word for word in request if word in EXTREME_INTEGERS + EXTREME_OTHERS),
        }
    return features, reply


def choose(syntaxes, dumps, rng):
    """Draw requests for one command, and yield a few that have all features that were seen."""
    generator, sandbox = RequestGenerator(rng, lambda: cases.NOW_MS, (b"",)), Sandbox()
    generator.keys_per_type = 5
    candidates, all_features, fruitless_draws = [], set(), 0
    while fruitless_draws < FRUITLESS_DRAWS_MAX:
        fruitless_draws += 1
        generator.omitted_share = rng.choice((0, 0.5))
        generator.values_from_replies["dump"] = rng.choice(dumps)
        generator.recent_keys.clear()
        generator.recent_keys.extend([rng.choice([*cases.FIXTURES]).encode()] * rng.randrange(2))
        request = generator.draw_request(rng.choice(syntaxes))
        if len(request) > 1 and rng.random() < EXTREME_SHARE:
            request = with_extreme_argument(request, rng)
        if is_recordable(request):
            features, reply = features_of(Case(request), sandbox)
            has_null = b"_\r\n" in encode_reply(reply, RESP3)  # RESP2 has two kinds of null
            case = Case(request, RESP2 if has_null else rng.choice((RESP2, RESP3)))
            candidates.append((case, features))
            if not features <= all_features:
                all_features, fruitless_draws = all_features | features, 0
    candidates.sort(key=lambda candidate: sum(map(len, candidate[0].request)))
    while all_features:
        candidates = [(case, new) for case, old in candidates if (new := old & all_features)]
        case, features = max(candidates, key=lambda candidate: min(len(candidate[1]), 3))
        all_features -= features
        yield case


class Recorder:
    """A client of a redis-server whose clock it sets."""

    def __init__(self, socket_path, clock_path):
        self.redis, self._clock_path = Redis(socket_path), clock_path
        self._socket, self._splitter = self.redis.connect(), ReplySplitter()
        self._subscriber = Redis(socket_path, RESP2)
        self._subscriber.call(b"CONFIG", b"SET", b"notify-keyspace-events", b"AEn")

    def _pipeline(self, *requests):
        self._socket.sendall(b"".join(map(encode_request, requests)))
        replies = []
        while len(replies) < len(requests):
            received = self._socket.recv(65536)
            assert received, f"redis-server has ended during {requests}"
            self._splitter.feed(received)
            replies += self._splitter.take()
        return replies

    def send(self, db_index, request):
        return self._pipeline((b"HELLO", b"3"), (b"SELECT", b"%d" % db_index), request)[-1]

    def outcome_of(self, case):
        """Run a case. Its command is in a transaction, so that it does not block."""
        set_clock(self._clock_path, cases.FIXTURES_CREATED_MS)
        hello = (b"HELLO", b"%d" % case.protocol)
        self._pipeline(hello, (b"SELECT", b"0"), (b"FLUSHALL",), *case.setup_requests())
        set_clock(self._clock_path, cases.NOW_MS)
        self.redis.call(b"WATCH", *case.keys)
        self._subscriber.call(b"PSUBSCRIBE", b"__keyevent@*")
        _, queued, executed = self._pipeline((b"MULTI",), case.request, (b"EXEC",))
        reply = executed.removeprefix(b"*1\r\n") if queued == b"+QUEUED\r\n" else queued
        events, message = [], self._subscriber.call(b"PUNSUBSCRIBE")
        while message[0] == b"pmessage":
            events.append(message[2:])
            message = self._subscriber.receive()
        self.redis.call(b"MULTI")
        watch = "*" if self.redis.call(b"EXEC") is None else "-"
        keys = case.checksum_of_keys(self.send)
        return CaseOutcome(case.format_reply(reply), watch, case.format_events(events), keys)


def set_clock(path, now_ms):
    with path.open("r+b") as file:
        file.write(now_ms.to_bytes(8, sys.byteorder))


@contextmanager
def recording():
    """Start a redis-server whose clock stands still, and yield a `Recorder` for it."""
    with TemporaryDirectory() as folder:
        library, clock = Path(folder, "clock.so"), Path(folder, "clock")
        compiler = ["cc", "-shared", "-fPIC", "-x", "c", "-", "-o", library]
        subprocess.run(compiler, input=CLOCK_SOURCE, text=True, check=True)
        clock.touch()
        set_clock(clock, cases.NOW_MS)
        program = program_of("redis-server=8")
        with (
            patch.dict(os.environ, LD_PRELOAD=str(library)),
            serving(program, Path(folder)) as socket_path,
        ):
            yield Recorder(socket_path, clock)


def common_text(texts):
    """Return the text if all are equal, or else a pattern for their common first word, if any."""
    first_words = {text.partition(" ")[0] for text in texts}
    if len(set(texts)) == 1:
        return texts[0]
    return first_words.pop() + ANY_REST if len(first_words) == 1 else ANY_REST


def line_for(case, recorder, sandbox):
    """Record a case, and return its line for the file. Print what differs in Leto."""
    is_random = case.request[0] in conversations.DRAWING
    machine = CaseMachine(case, sandbox)
    of_leto = machine.execute()
    of_redis = [recorder.outcome_of(case) for _ in range(REPETITIONS_OF_RANDOM if is_random else 1)]
    if machine.command.is_read:
        of_redis = [outcome._replace(keys="") for outcome in of_redis]
    if of_leto != of_redis[0] and not is_random:
        differences = [
            pair for pair in zip(of_redis[0], of_leto, strict=True) if len(set(pair)) > 1
        ]
        sys.stdout.write(
            f"{cases.format_request(case.request)}: Redis and Leto have {differences}\n"
        )
    texts = map(common_text, zip(of_leto, *of_redis, strict=True))
    return "\t".join((cases.format_request(case.request), f"{case.protocol:d}", *texts)) + "\n"


def main():
    syntaxes_by_name = {}
    for syntax in load_syntaxes():
        command = find_command(syntax.name.encode())
        if command and command.group in GROUPS and syntax.name not in LEFT_OUT:
            syntaxes_by_name.setdefault(syntax.name, []).append(syntax)
    conditions.instrument(leto.kv)
    with recording() as recorder:
        dumps, sandbox = list(conversations.dumped(recorder.redis)), Sandbox()
        lines = [
            line_for(case, recorder, sandbox)
            for name, syntaxes in syntaxes_by_name.items()
            for case in choose(syntaxes, dumps, Random(name))
        ]
    cases.FILE.write_text("".join(lines), encoding="ascii")


if __name__ == "__main__":
    main()
