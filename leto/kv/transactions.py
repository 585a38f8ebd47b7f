"""The execution of transactions. `leto.kv.requests.transactions` has their format in the log.

No command runs if a watched key has changed, or if the keys are not all in one slot of this shard.
"""

from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from leto.kv.requests.transactions import (
    CHUNK_BYTES,
    decode_request_chunks,
    decode_requests,
    watch_token_of,
)
from leto.kv.sharding.slots import slot_of_transaction
from leto.kv.state import KeyValueState, TransactionProgressHook
from leto.kv.storage.keyspace import Keyspace
from leto.resp import NULL_ARRAY, Reply, Request
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, iter_chunks, run_steps

_REQUESTS_PER_STEP: Final = 1_000

Begin: TypeAlias = Callable[[Request, int], Reply | Incremental[Reply]]
"""A function that starts one command of a transaction at the given time."""


def execute_transaction(
    state: KeyValueState, begin: Begin, watched: bytes, requests: bytes
) -> Steps[Reply]:
    """Execute a transaction from the log in steps, and return the replies to its commands.

    `watched` holds the encoded WATCH tokens, and `requests` the encoded commands.
    """
    rejection = yield from _check_preconditions(state, watched, requests)
    if rejection is not None:
        return rejection
    on_progress = state.on_transaction_progress
    replies: list[Reply] = []
    for chunk in decode_request_chunks(requests):
        for request in chunk:
            if on_progress is not None:
                on_progress(requests, len(replies))
            reply = begin(request, state.stamp_ms)
            replies.append((yield from reply.steps) if isinstance(reply, Incremental) else reply)
            if len(replies) % _REQUESTS_PER_STEP == 0:
                yield
        if len(requests) > CHUNK_BYTES:
            yield
    if on_progress is not None:
        on_progress(requests, -1)
    return tuple(replies)


def read_transaction(
    state: KeyValueState, begin: Begin, watched: bytes, requests: bytes, unix_ms: int
) -> Reply | Incremental[Reply]:
    """Execute a transaction that has only reads, and return the replies to them.

    All reads start now, so that they see the same state. Long ones continue on their own views.
    """
    rejection = run_steps(_check_preconditions(state, watched, requests))
    if rejection is not None:
        return rejection
    on_progress = state.on_transaction_progress
    started_replies: list[Reply | Incremental[Reply]] = []
    for index, request in enumerate(decode_requests(requests)):
        if on_progress is not None:
            on_progress(requests, index)
        started_replies.append(begin(request, unix_ms))
    is_incremental = any(isinstance(reply, Incremental) for reply in started_replies)
    steps = _finish_reads(started_replies, requests, on_progress)
    return Incremental(steps) if is_incremental else run_steps(steps)


def _finish_reads(
    started_replies: list[Reply | Incremental[Reply]],
    requests: bytes,
    on_progress: TransactionProgressHook | None,
) -> Steps[Reply]:
    """Finish the reads of a read-only transaction in order, and return their replies."""
    replies: list[Reply] = []
    for index, reply in enumerate(started_replies):
        if isinstance(reply, Incremental):
            if on_progress is not None:
                on_progress(requests, index)
            replies.append((yield from reply.steps))
        else:
            replies.append(reply)
    if on_progress is not None:
        on_progress(requests, -1)
    return tuple(replies)


def _check_preconditions(state: KeyValueState, watched: bytes, requests: bytes) -> Steps[Reply]:
    """Check the slot and the watched keys. Return the reply if the transaction must not run."""
    if state.shard_map is not None:
        slot = yield from slot_of_transaction(watched, requests)
        if rejection := state.shard_map.check_slot(slot):
            return rejection
    for chunk in decode_request_chunks(watched):
        if not watch_tokens_match(state, chunk):
            return NULL_ARRAY
        if len(watched) > CHUNK_BYTES:
            yield
    return None


def watch_tokens_match(state: KeyValueState, tokens: Iterable[Request]) -> bool:
    """Return whether each (database, key, token) triple has the key's current WATCH token."""
    for db_index, key, token in tokens:
        if watch_token_of(state.keyspace(int(db_index)), key) != token:
            return False
    return True


def read_watch_tokens(keyspace: Keyspace, keys: Request) -> Reply | Incremental[Reply]:
    """Return the WATCH tokens of these keys, in steps if there are very many."""
    if len(keys) < ELEMENTS_AT_ONCE:
        return tuple([watch_token_of(keyspace, key) for key in keys])
    return Incremental(_watch_tokens_in_steps(keyspace.view(), keys))


def _watch_tokens_in_steps(view: Keyspace, keys: Request) -> Steps[Reply]:
    tokens: list[bytes] = []
    for chunk in iter_chunks(keys):
        tokens += [watch_token_of(view, key) for key in chunk]
        yield
    return tuple(tokens)
