"""Simulated Redis clients that atomically append to and read several lists, to check strict
serializability. A transaction consists of steps: each is a key and the value to append to it, or
None to read the list.

They use MULTI, WATCH and scripts. The history is checked as in Jepsen's Elle
(`leto_sim.lincheck.append`).
"""

from collections.abc import Callable, Sequence
from itertools import count
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.resp import OK, ErrorReply, Reply, Request
from leto_sim.lincheck.append import Transaction, Value, find_anomaly
from leto_sim.server_level.redis_client import (
    CONNECTION_LOST,
    ClientRequest,
    RequestSource,
    request_outcome_of,
    strings_in,
)
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.world.result import Evidence, PropertyViolated

STRICTLY_SERIALIZABLE: Final = "transactions are strictly serializable"

# Each step is a key and the value to append to it; None means that the list is read.
Steps: TypeAlias = Sequence[tuple[str, Value | None]]

_LIST_LENGTH_MAX: Final = 40  # appends after which a new list replaces the oldest one
_ACTIVE_LISTS: Final = 3  # lists in use at a time
_STEPS_MAX: Final = 4
_READ_SHARE: Final = 0.5
_SCRIPT: Final = b"""local told = {}
for at, key in ipairs(KEYS) do
    if ARGV[at] == '' then told[at] = redis.call('LRANGE', key, 0, -1)
    else told[at] = redis.call('RPUSH', key, ARGV[at]) end
end
return told"""


class ListAppendHistory:
    """The history of the list transactions of all clients."""

    def __init__(self) -> None:
        """Create an empty history. `_value_count` generates the unique values to append."""
        self._positions = count()  # a logical clock for invocations and completions
        self._history: list[Transaction] = []
        self._value_count = 0

    def draw(self, rng: Random) -> Steps:
        """Draw the steps of a transaction: reads, and appends of unique values."""
        steps: list[tuple[str, Value | None]] = []
        for _ in range(rng.randint(1, _STEPS_MAX)):
            list_index = self._value_count // _LIST_LENGTH_MAX + rng.randrange(_ACTIVE_LISTS)
            is_read = rng.random() < _READ_SHARE
            self._value_count += not is_read
            steps.append((f"list:{list_index}", None if is_read else self._value_count))
        return steps

    def begin_transaction(self, client: str, steps: Steps) -> Callable[[Reply], None]:
        """Record the start of a transaction, and return the handler that records its reply.

        The handler expects a tuple with one reply per step, an error, or None for an aborted EXEC.
        """
        invoked = next(self._positions)

        def on_reply(reply: Reply) -> None:
            """Add the transaction to the history with what it has read, unless it was not executed.

            If its outcome is unknown, record only its appends, without a time of return.
            """
            appended = tuple((key, value) for key, value in steps if value is not None)
            transaction = Transaction(client=client, steps=appended, invoked=invoked)
            if isinstance(reply, tuple):
                observed = tuple(
                    (
                        key,
                        tuple(map(int, strings_in(step_reply)))
                        if appended_value is None
                        else appended_value,
                    )
                    for (key, appended_value), step_reply in zip(steps, reply, strict=True)
                    if not isinstance(step_reply, ErrorReply)
                )
                transaction = attrs.evolve(
                    transaction, steps=observed, returned=next(self._positions)
                )
            elif reply is None or request_outcome_of(reply) is not RequestOutcome.UNKNOWN:
                return  # not executed, so reading one of its values is an anomaly
            if transaction.steps:
                self._history.append(transaction)

        return on_reply

    def check(self) -> None:
        """Raise a violation if the history is not strictly serializable."""
        anomaly = find_anomaly(self._history)
        if anomaly is not None:
            lines = tuple(anomaly.lines())
            evidence = Evidence(lines=lines)
            message = f"{anomaly.description}: {'; '.join(lines)}"
            raise PropertyViolated(STRICTLY_SERIALIZABLE, message, evidence=lambda: evidence)


@attrs.define(eq=False)
class ListAppendClient(RequestSource):
    """A client that sends random list transactions. Calling it returns its next pipeline."""

    _lists: ListAppendHistory
    _name: str
    _rng: Random

    def __call__(self) -> Sequence[ClientRequest]:
        """Return a random transaction as a script, a single command, or MULTI with or without
        WATCH.
        """
        steps = self._lists.draw(self._rng)
        on_reply = self._lists.begin_transaction(self._name, steps)
        requests = [_step_request(step) for step in steps]
        match self._rng.randrange(4):
            case 0:
                keys = [key.encode() for key, _ in steps]
                values = [b"" if value is None else str(value).encode() for _, value in steps]
                script = (b"EVAL", _SCRIPT, b"%d" % len(keys), *keys, *values)
                return [ClientRequest(script, on_reply)]
            case 1 if len(steps) == 1:
                return [ClientRequest(requests[0], lambda reply: on_reply(_as_exec_reply(reply)))]
            case 2:
                return self._with_watch(steps, requests, on_reply)
            case _:
                return _wrap_in_multi(requests, on_reply)

    def _with_watch(
        self, steps: Steps, requests: Sequence[Request], on_reply: Callable[[Reply], None]
    ) -> Sequence[ClientRequest]:
        """Return an optimistic transaction: WATCH and read first, then append in MULTI."""
        watch_replies: list[Reply] = []  # the reply to WATCH, then those to the reads
        read_requests = [_step_request(step) for step in steps if step[1] is None]
        append_requests = [_step_request(step) for step in steps if step[1] is not None]
        watched_keys = [request[1] for request in read_requests]

        def on_exec_reply(reply: Reply) -> None:
            """Merge the replies to the reads and to the appends, in the order of the steps."""
            if isinstance(reply, tuple):
                is_watched = watch_replies[0] == OK  # otherwise the reads are not atomic
                append_replies, read_replies = (
                    iter(reply),
                    iter(
                        watch_replies[1:] if is_watched else [CONNECTION_LOST] * len(watch_replies)
                    ),
                )
                reply = tuple(
                    next(read_replies if value is None else append_replies) for _, value in steps
                )
            on_reply(reply)

        if not read_requests or any(request[1] in watched_keys for request in append_requests):
            # No reads, or it reads a list that it appends to.
            return _wrap_in_multi(requests, on_reply)
        watch_and_reads = [
            ClientRequest(command, watch_replies.append)
            for command in ((b"WATCH", *watched_keys), *read_requests)
        ]
        return [*watch_and_reads, *_wrap_in_multi(append_requests, on_exec_reply)]


def _step_request(step: tuple[str, Value | None]) -> Request:
    """Return the RPUSH or LRANGE request for one step of a transaction."""
    key, value = step
    if value is None:
        return b"LRANGE", key.encode(), b"0", b"-1"
    return b"RPUSH", key.encode(), str(value).encode()


def _wrap_in_multi(
    requests: Sequence[Request], on_reply: Callable[[Reply], None]
) -> Sequence[ClientRequest]:
    """Return a pipeline of MULTI, the requests and EXEC, whose reply goes to `on_reply`."""
    return [*map(ClientRequest, ((b"MULTI",), *requests)), ClientRequest((b"EXEC",), on_reply)]


def _as_exec_reply(reply: Reply) -> Reply:
    """Wrap the reply to a single command as if it came from EXEC."""
    return reply if isinstance(reply, ErrorReply) else (reply,)
