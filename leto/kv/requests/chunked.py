"""Execution of requests with very many arguments as a sequence of smaller requests.

Each runs in its own step, and their replies are merged.

This works for commands such as DEL, MSET and SADD.

Invariants:
    1. No other request interferes between the first step and the last: a read has its own view of
       the keyspace, and nothing else from the log is applied during a write.
    2. On every node, the resulting state is the same as if the request had run in one step.
"""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Final

from leto.kv import errors
from leto.kv.commands.table import Command, Kind
from leto.kv.requests.classify import ARGUMENTS_MAX
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.sorted_sets.commands import zadd_options
from leto.resp import ErrorReply, Reply, Request, parse_double
from leto.steps import ELEMENTS_AT_ONCE, ELEMENTS_PER_STEP, Incremental, Steps

type _MergeReplies = Callable[[list[Reply]], Reply]


def _sum_replies(replies: list[Reply]) -> Reply:
    return sum([reply for reply in replies if isinstance(reply, int)])


def _any_reply_is_one(replies: list[Reply]) -> Reply:
    return int(1 in replies)


def _last_reply(replies: list[Reply]) -> Reply:
    return replies[-1]


def _concatenate_replies(replies: list[Reply]) -> Reply:
    arrays: Iterable[tuple[Reply, ...]] = (reply for reply in replies if isinstance(reply, tuple))
    return tuple(chain.from_iterable(arrays))


_MERGE_BY_COMMAND: Final[dict[str, _MergeReplies]] = {
    **dict.fromkeys(
        ["del", "exists", "hdel", "hset", "sadd", "srem", "touch", "unlink", "zadd", "zrem"],
        _sum_replies,
    ),
    **dict.fromkeys(["hmset", "lpush", "lpushx", "mset", "rpush", "rpushx"], _last_reply),
    **dict.fromkeys(["hmget", "mget", "smismember", "zmscore"], _concatenate_replies),
    "pfadd": _any_reply_is_one,
}
"""The commands whose requests can be split, each with the function that merges the replies."""


def execute(
    command: Command, keyspace: Keyspace, request: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Call a command's function, in steps if it has more than `ELEMENTS_AT_ONCE` arguments.

    A large request that cannot be split is executed at once, or rejected if it has more than
    `ARGUMENTS_MAX` arguments.
    """
    function = command.function
    assert function is not None, "the machine implements the other commands"
    if len(request) > ELEMENTS_AT_ONCE and command.name in _MERGE_BY_COMMAND:
        *fixed_arguments, repeated = command.arguments
        # The leading arguments that each chunk repeats.
        prefix_length = 1 + sum([argument.min_arg_count for argument in fixed_arguments])
        if command.name == "zadd":
            prefix_length += len(zadd_options(request))
        item_length = max(len(repeated.parts), 1)  # for example 2 for field-value pairs
        if (len(request) - prefix_length) % item_length == 0:
            if command.kind is Kind.READ:
                keyspace = keyspace.view()
            return Incremental(
                _execute_in_chunks(command, keyspace, request, stamp_ms, prefix_length, item_length)
            )
    if len(request) > ARGUMENTS_MAX:
        return errors.too_many_arguments(command.name, ARGUMENTS_MAX)
    return function(keyspace, request, stamp_ms)


def _execute_in_chunks(
    command: Command,
    keyspace: Keyspace,
    request: Request,
    stamp_ms: int,
    prefix_length: int,
    item_length: int,
) -> Steps[Reply]:
    """Execute a large request as a sequence of smaller ones, and merge their replies.

    Each smaller request repeats the first `prefix_length` arguments. The remaining arguments are
    items of `item_length` arguments each, such as score-member pairs.

    `change_count` is the counter from which collections get their versions for WATCH. It is reset
    for each chunk, so that it ends as if the request had run at once. MGET copies long strings that
    are stored in pages, so its replies count against the memory limit.
    """
    function = command.function
    assert function is not None, "`execute` has checked this"
    chunk_starts = range(prefix_length, len(request), ELEMENTS_PER_STEP)
    if command.name == "zadd":  # validate all scores first, because an error must change nothing
        for start in chunk_starts:
            if None in map(parse_double, request[start : start + ELEMENTS_PER_STEP : item_length]):
                return errors.NOT_A_FLOAT
            yield
    replies: list[Reply] = []
    old_change_count = new_change_count = keyspace.change_count
    for start in chunk_starts:
        keyspace.change_count = old_change_count  # all chunks together count as one change
        chunk_request = (*request[:prefix_length], *request[start : start + ELEMENTS_PER_STEP])
        reply = function(keyspace, chunk_request, stamp_ms)
        assert not isinstance(reply, Incremental), "a chunk is small enough to run at once"
        new_change_count = keyspace.change_count = max(new_change_count, keyspace.change_count)
        if isinstance(reply, ErrorReply):  # only the first chunk can fail
            return reply
        if command.name == "mget" and keyspace.meter.has_paged_strings:
            keyspace.meter.reserve_for_reply(reply)  # it has joined their pages
        replies.append(reply)
        yield
    if keyspace.get(request[1]) is None:
        keyspace.change_count = old_change_count  # the key was deleted with its last element
    return _MERGE_BY_COMMAND[command.name](replies)
