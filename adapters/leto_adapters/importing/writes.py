"""The writes that a redis-server sends its replicas, or appends to its file, for a cluster to do.

Responsible for which of them concern data, and for times: before 7.0 a server told how much time a key
has left, and that counts from when it was said.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from leto.kv import DATABASE_COUNT
from leto.resp import Request, parse_integer
from leto_adapters.importing.report import NO_DATABASE, Report
from leto_adapters.importing.target import Target

# Redis replicates PFCOUNT because it may store what it has counted, and messages of channels: Leto's
# subscribers would get them although their applications have not moved yet.
_IGNORED_COMMANDS: Final = frozenset(
    [b"PING", b"REPLCONF", b"MULTI", b"EXEC", b"PFCOUNT", b"PUBLISH", b"SPUBLISH"]
)
_ANNOTATION: Final = b"#"  # a line of an append-only file that says when the next write was made
_SECOND_MS: Final = 1_000


class WriteStream:
    """Follows which database the writes are for."""

    def __init__(self, database: int = 0) -> None:
        self.database = database

    def replay(self, request: Request, sent_ms: int, target: Target, report: Report) -> None:
        """Let the cluster do what a request asks for, or report why not."""
        write = self.translate(request, sent_ms)
        if write is None:
            return
        key = write[1] if len(write) > 1 else write[0]
        if self.database < DATABASE_COUNT:
            target.write(self.database, key, write)
        else:
            report.record_skipped(key, self.database, NO_DATABASE)

    def translate(self, request: Request, sent_ms: int) -> Request | None:
        """The write that a request asks for, sent at that Unix time; None if it asks for none.

        What stood in a transaction is done one by one: no client reads here before all is done.
        """
        name = request[0].upper()
        if name == b"SELECT":
            self.database = int(request[1])
            return None
        if name in _IGNORED_COMMANDS or name.startswith(_ANNOTATION):
            return None
        absolute = _EXPIRY_REWRITERS.get(name)
        return request if absolute is None else absolute(request, sent_ms)


def _rewrite_expire(unit_ms: int, request: Request, sent_ms: int) -> Request:
    _, key, time, *rest = request
    return (b"PEXPIREAT", key, _absolute_expiry_ms(time, unit_ms, sent_ms), *rest)


def _rewrite_setex(unit_ms: int, request: Request, sent_ms: int) -> Request:
    _, key, time, value = request
    return b"SET", key, value, b"PXAT", _absolute_expiry_ms(time, unit_ms, sent_ms)


def _rewrite_set(request: Request, sent_ms: int) -> Request:
    units = {b"EX": _SECOND_MS, b"PX": 1}
    words = list(request)
    for at in range(3, len(words) - 1):
        unit_ms = units.get(words[at].upper())
        if unit_ms is not None:
            words[at : at + 2] = b"PXAT", _absolute_expiry_ms(words[at + 1], unit_ms, sent_ms)
            break
    return tuple(words)


def _rewrite_restore(request: Request, sent_ms: int) -> Request:
    _, key, time, dump, *options = request
    if time == b"0" or b"ABSTTL" in [option.upper() for option in options]:
        return request
    return (b"RESTORE", key, _absolute_expiry_ms(time, 1, sent_ms), dump, *options, b"ABSTTL")


def _absolute_expiry_ms(time: bytes, unit_ms: int, sent_ms: int) -> bytes:
    return b"%d" % (sent_ms + (parse_integer(time) or 0) * unit_ms)


_EXPIRY_REWRITERS: Final[Mapping[bytes, Callable[[Request, int], Request]]] = {
    b"EXPIRE": partial(_rewrite_expire, _SECOND_MS),
    b"PEXPIRE": partial(_rewrite_expire, 1),
    b"SETEX": partial(_rewrite_setex, _SECOND_MS),
    b"PSETEX": partial(_rewrite_setex, 1),
    b"SET": _rewrite_set,
    b"RESTORE": _rewrite_restore,
}
