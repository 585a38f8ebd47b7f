"""Simulated clients that append to lists and read them, several at once, as a whole.

They do so in transactions, behind WATCH and in scripts. What they saw has an order that explains it,
as Elle judges it (`leto_sim.lincheck.append`).
"""

from collections.abc import Callable, Sequence
from itertools import count
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.resp import OK, ErrorReply, Reply, Request
from leto_sim.lincheck.append import Transaction, Value, find_anomaly
from leto_sim.result import Evidence, PropertyViolated
from leto_sim.server_level.redis_client import (
    CONNECTION_LOST,
    ClientRequest,
    RequestSource,
    request_outcome_of,
    strings_in,
)
from leto_sim.server_level.reply_checker import RequestOutcome

STRICTLY_SERIALIZABLE: Final = "transactions are strictly serializable"

# A key, and what is appended; None: it is read.
Steps: TypeAlias = Sequence[tuple[str, Value | None]]

_LIST_LENGTH_MAX: Final = 40  # values of a list: then another one begins
_ACTIVE_LISTS: Final = 3  # that are in use
_STEPS_MAX: Final = 4
_READ_SHARE: Final = 0.5
_SCRIPT: Final = b"""local told = {}
for at, key in ipairs(KEYS) do
    if ARGV[at] == '' then told[at] = redis.call('LRANGE', key, 0, -1)
    else told[at] = redis.call('RPUSH', key, ARGV[at]) end
end
return told"""


class ListAppendHistory:
    """The history of all clients."""

    def __init__(self) -> None:
        self._positions = count()  # of what clients ask and hear
        self._history: list[Transaction] = []
        self._value_count = 0

    def draw(self, rng: Random) -> Steps:
        steps: list[tuple[str, Value | None]] = []
        for _ in range(rng.randint(1, _STEPS_MAX)):
            number = self._value_count // _LIST_LENGTH_MAX + rng.randrange(_ACTIVE_LISTS)
            is_read = rng.random() < _READ_SHARE
            self._value_count += not is_read
            steps.append((f"list:{number}", None if is_read else self._value_count))
        return steps

    def begin_transaction(self, client: str, steps: Steps) -> Callable[[Reply], None]:
        """What is to hear the answer: a reply to each step, or why there is none."""
        invoked = next(self._positions)

        def heard(reply: Reply) -> None:
            appended = tuple((key, value) for key, value in steps if value is not None)
            done = Transaction(client=client, steps=appended, invoked=invoked)
            if isinstance(reply, tuple):
                told = tuple(
                    (key, tuple(map(int, strings_in(one))) if of is None else of)
                    for (key, of), one in zip(steps, reply, strict=True)
                    if not isinstance(one, ErrorReply)
                )
                done = attrs.evolve(done, steps=told, returned=next(self._positions))
            elif reply is None or request_outcome_of(reply) is not RequestOutcome.UNKNOWN:
                return  # it was not done: nobody may read what it was to append
            if done.steps:
                self._history.append(done)

        return heard

    def check(self) -> None:
        anomaly = find_anomaly(self._history)
        if anomaly is not None:
            lines = tuple(anomaly.lines())
            evidence = Evidence(lines=lines)
            what = f"{anomaly.description}: {'; '.join(lines)}"
            raise PropertyViolated(STRICTLY_SERIALIZABLE, what, evidence=lambda: evidence)


@attrs.define(eq=False)
class ListRequests(RequestSource):
    _lists: ListAppendHistory
    _name: str
    _rng: Random

    def __call__(self) -> Sequence[ClientRequest]:
        steps = self._lists.draw(self._rng)
        heard = self._lists.begin_transaction(self._name, steps)
        requests = [_step_request(step) for step in steps]
        match self._rng.randrange(4):
            case 0:
                keys = [key.encode() for key, _ in steps]
                values = [b"" if value is None else str(value).encode() for _, value in steps]
                script = (b"EVAL", _SCRIPT, b"%d" % len(keys), *keys, *values)
                return [ClientRequest(script, heard)]
            case 1 if len(steps) == 1:
                return [ClientRequest(requests[0], lambda reply: heard(_as_exec_reply(reply)))]
            case 2:
                return self._with_watch(steps, requests, heard)
            case _:
                return _wrap_in_multi(requests, heard)

    def _with_watch(
        self, steps: Steps, requests: Sequence[Request], heard: Callable[[Reply], None]
    ) -> Sequence[ClientRequest]:
        """What it reads is read before the transaction, which is done only if that is still so."""
        read: list[Reply] = []  # what WATCH answers, and then the lists
        outside = [_step_request(step) for step in steps if step[1] is None]
        inside = [_step_request(step) for step in steps if step[1] is not None]
        watched = [request[1] for request in outside]

        def done(reply: Reply) -> None:
            if isinstance(reply, tuple):
                is_right = read[0] == OK  # else these are of several moments
                replies, reads = (
                    iter(reply),
                    iter(read[1:] if is_right else [CONNECTION_LOST] * len(read)),
                )
                reply = tuple(next(reads if value is None else replies) for _, value in steps)
            heard(reply)

        if not outside or any(request[1] in watched for request in inside):
            return _wrap_in_multi(requests, heard)  # it reads what it appends
        before = [ClientRequest(one, read.append) for one in ((b"WATCH", *watched), *outside)]
        return [*before, *_wrap_in_multi(inside, done)]


def _step_request(step: tuple[str, Value | None]) -> Request:
    key, value = step
    if value is None:
        return b"LRANGE", key.encode(), b"0", b"-1"
    return b"RPUSH", key.encode(), str(value).encode()


def _wrap_in_multi(
    requests: Sequence[Request], heard: Callable[[Reply], None]
) -> Sequence[ClientRequest]:
    return [*map(ClientRequest, ((b"MULTI",), *requests)), ClientRequest((b"EXEC",), heard)]


def _as_exec_reply(reply: Reply) -> Reply:
    return reply if isinstance(reply, ErrorReply) else (reply,)
