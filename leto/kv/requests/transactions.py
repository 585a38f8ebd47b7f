"""Transactions: the commands between MULTI and EXEC as one request, and what WATCH has seen.

Responsible for the bytes of that request, and for the token by which a key is known again: equal
as long as its value and the time when it expires are. What is watched is compared when the
request is applied, so it does not matter which node has answered WATCH, nor who leads by then.
"""

from collections.abc import Iterator, Mapping, Sequence
from hashlib import blake2b
from itertools import chain
from typing import Final, TypeAlias

from leto.kv.storage.keyspace import Keyspace
from leto.resp import Request, RequestParser, encode_request, encode_request_in_steps
from leto.resp.fast_path import take_plain
from leto.resp.length_headers import WINDOW_BYTES
from leto.ropes import Body, Rope
from leto.steps import ELEMENTS_AT_ONCE, Steps, run_steps

TRANSACTION: Final = b"TRANSACTION"
"""`DATABASE 0 TRANSACTION watched requests`: a whole transaction. No client's command."""

WatchTokens: TypeAlias = Mapping[tuple[int, bytes], bytes]
"""The tokens of what is watched, by number of the database and key."""

_NO_KEY: Final = b""
_DIGEST_BYTES: Final = 16
_NO_LIMIT: Final = 1 << 30
CHUNK_BYTES: Final = 64 * 1024


def watch_token_of(keyspace: Keyspace, key: bytes) -> bytes:
    """What a key's value is known by."""
    value = keyspace.get(key)
    if value is None:
        return _NO_KEY
    due_ms = keyspace.expires_at_ms(key) or 0
    if isinstance(value, bytes):
        return b"%d %b" % (due_ms, blake2b(value, digest_size=_DIGEST_BYTES).digest())
    return b"%d %d" % (due_ms, value.version)


def encode_transaction(watched: WatchTokens, requests: Sequence[Request]) -> tuple[bytes, bytes]:
    """The arguments of TRANSACTION; each request as the log has it by itself."""
    return run_steps(encode_transaction_in_steps(watched, requests))


def encode_transaction_in_steps(
    watched: WatchTokens, requests: Sequence[Request]
) -> Steps[tuple[bytes, bytes]]:
    """Encode a long transaction in steps."""
    tokens = [(b"%d" % number, key, token) for (number, key), token in watched.items()]
    return (yield from _encode_requests_in_steps(tokens)), (
        yield from _encode_requests_in_steps(requests)
    )


def _encode_requests_in_steps(requests: Sequence[Request]) -> Steps[bytes]:
    encoded: list[Body] = []
    words = 0  # since the last step
    for request in requests:
        if len(request) > ELEMENTS_AT_ONCE:
            encoded.append((yield from encode_request_in_steps(request)))
            continue
        encoded.append(encode_request(request))
        words += len(request)
        if words > ELEMENTS_AT_ONCE:
            words = 0
            yield
    return Rope(encoded).joined()


def decode_requests(argument: bytes) -> Iterator[Request]:
    """Undo one of the two."""
    if len(argument) <= WINDOW_BYTES:  # as the writes of most scripts are: these need no parser
        requests: list[Request] = []
        if take_plain(argument, 0, _NO_LIMIT, requests) == len(argument):
            return iter(requests)
    return chain.from_iterable(decode_request_chunks(argument))


def decode_request_chunks(argument: bytes) -> Iterator[list[Request]]:
    """Decode an argument of TRANSACTION a piece at a time; a piece may complete no request."""
    parser = RequestParser()
    for at in range(0, len(argument), CHUNK_BYTES):
        parser.feed(argument[at : at + CHUNK_BYTES])
        yield parser.take(_NO_LIMIT)
        assert parser.error is None, parser.error
