"""Requests with very many arguments, done in steps.

Responsible for which commands can be: such a request is the same as several with fewer arguments,
one after the other, of which the replies make one.

Invariants:
    1. Nothing is read or changed between the first step and the last but by these steps: a read
       has a view for itself, and of the log no other request is applied meanwhile.
    2. The state is as if the request had been done at once, on every node.
"""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Final, TypeAlias

from leto.kv import errors
from leto.kv.commands.table import Command, Kind
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.sorted_sets.commands import zadd_options
from leto.resp import ErrorReply, Reply, Request, parse_double
from leto.steps import ELEMENTS_PER_STEP, Incremental, Steps

ARGUMENTS_MAX: Final = 100_000
"""Of the commands that can only be done at once."""

_MergeReplies: TypeAlias = Callable[[list[Reply]], Reply]


def _sum_replies(replies: list[Reply]) -> Reply:
    return sum([reply for reply in replies if isinstance(reply, int)])


def _any_reply_is_one(replies: list[Reply]) -> Reply:
    return int(1 in replies)


def _last_reply(replies: list[Reply]) -> Reply:
    return replies[-1]


def _concatenate_replies(replies: list[Reply]) -> Reply:
    listed: Iterable[tuple[Reply, ...]] = (one for one in replies if isinstance(one, tuple))
    return tuple(chain.from_iterable(listed))


_MERGE_BY_COMMAND: Final[dict[str, _MergeReplies]] = {
    **dict.fromkeys(
        ["del", "exists", "hdel", "hset", "sadd", "srem", "touch", "unlink", "zadd", "zrem"],
        _sum_replies,
    ),
    **dict.fromkeys(["hmset", "lpush", "lpushx", "mset", "rpush", "rpushx"], _last_reply),
    **dict.fromkeys(["hmget", "mget", "smismember", "zmscore"], _concatenate_replies),
    "pfadd": _any_reply_is_one,
}
"""By the command of which a request may be cut, what becomes of the replies."""


def execute_large_request(
    command: Command, keyspace: Keyspace, request: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Do a request with more than `ELEMENTS_AT_ONCE` words, or say how it is done in steps."""
    function = command.function
    assert function is not None, "the machine has the others"
    if command.name in _MERGE_BY_COMMAND:
        *others, repeated = command.arguments
        head = 1 + sum(
            [argument.min_arg_count for argument in others]
        )  # words that each part begins with
        if command.name == "zadd":
            head += len(zadd_options(request))
        size = max(len(repeated.parts), 1)  # of the arguments that belong together
        if (len(request) - head) % size == 0:
            if command.kind is Kind.READ:
                keyspace = keyspace.view()
            return Incremental(_execute_in_chunks(command, keyspace, request, stamp_ms, head, size))
    if len(request) > ARGUMENTS_MAX:
        return errors.too_many_arguments(command.name, ARGUMENTS_MAX)
    return function(keyspace, request, stamp_ms)


def _execute_in_chunks(
    command: Command, keyspace: Keyspace, request: Request, stamp_ms: int, head: int, size: int
) -> Steps[Reply]:
    function = command.function
    assert function is not None, "`execute_large_request` has looked"
    places = range(head, len(request), ELEMENTS_PER_STEP)
    if command.name == "zadd":  # an error has changed nothing, so it is looked for first
        for at in places:
            if None in map(parse_double, request[at : at + ELEMENTS_PER_STEP : size]):
                return errors.NOT_A_FLOAT
            yield
    replies: list[Reply] = []
    before = after = keyspace.change_count
    for at in places:
        keyspace.change_count = before  # all parts are one change
        part = (*request[:head], *request[at : at + ELEMENTS_PER_STEP])
        reply = function(keyspace, part, stamp_ms)
        assert not isinstance(reply, Incremental), "a part is short"
        after = keyspace.change_count = max(after, keyspace.change_count)
        if isinstance(reply, ErrorReply):  # of the first part, then
            return reply
        replies.append(reply)
        yield
    if keyspace.get(request[1]) is None:
        keyspace.change_count = before  # the value has gone with its last element
    return _MERGE_BY_COMMAND[command.name](replies)
