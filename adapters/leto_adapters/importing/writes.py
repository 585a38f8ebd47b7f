"""Translation of the commands in a Redis replication stream or AOF into writes for the cluster.

Commands that change no data are dropped. Redis before 7.0 propagates relative TTLs, which are
converted to absolute times, counted from when the command was sent. XADD IDMP is replicated in a
form that clients may not send, and becomes two commands.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from leto.kv import DATABASE_COUNT, command_for
from leto.kv.types.streams.commands import split_off_producer
from leto.resp import ErrorReply, Request, parse_integer
from leto.resp.quoting import quote_arg
from leto_adapters.errors import Failed
from leto_adapters.importing.report import DATABASE_TOO_HIGH_REASON, Report
from leto_adapters.importing.target import Target

# Redis replicates PFCOUNT only because it may update a cached count. Pub/Sub messages are dropped
# because they would reach Leto's subscribers before the applications have switched over.
_IGNORED_COMMANDS: Final = frozenset(
    [b"PING", b"REPLCONF", b"MULTI", b"EXEC", b"PFCOUNT", b"PUBLISH", b"SPUBLISH"]
)
_ANNOTATION: Final = b"#"  # starts a timestamp annotation in an AOF
_SECOND_MS: Final = 1_000


class WriteTranslator:
    """A translator for one stream of replicated commands, which tracks the selected database."""

    def __init__(self, database: int = 0) -> None:
        self.database = database

    def replay(self, request: Request, sent_ms: int, target: Target, report: Report) -> None:
        """Translate a command and write it to the target, or report an unsupported database.

        `sent_ms` is the Unix time from which the command's relative TTL counts. The command's first
        argument, or else its name, serves as the key in error reports.
        """
        for write in self.translate(request, sent_ms):
            key = write[1] if len(write) > 1 else write[0]
            if self.database < DATABASE_COUNT:
                target.write(self.database, key, write)
            else:
                report.record_skipped(key, self.database, DATABASE_TOO_HIGH_REASON)

    def translate(self, request: Request, sent_ms: int) -> list[Request]:
        """Return the writes that reproduce a command sent at Unix time `sent_ms`.

        MULTI and EXEC are dropped: atomicity is unnecessary, since no client reads during the
        import. A command with the wrong number of arguments is returned as it is, so that it is
        reported like any other that Leto rejects.

        Raises:
            Failed: A SELECT is malformed, so the database of the later writes is unknown.
        """
        command_name = request[0].upper()
        if command_name == b"SELECT":
            self.database = _selected_database(request)
            return []
        if command_name in _IGNORED_COMMANDS or command_name.startswith(_ANNOTATION):
            return []
        if command_name == b"XADD":
            return [write for write in split_off_producer(request) if write]
        if command_name == b"RESTORE-ASKING":  # a key that has migrated within a Redis Cluster
            return self.translate((b"RESTORE", *request[1:]), sent_ms)
        rewrite = _EXPIRY_REWRITERS.get(command_name)
        if rewrite is None or isinstance(command_for(request), ErrorReply):
            return [request]
        return [rewrite(request, sent_ms)]


def _selected_database(request: Request) -> int:
    """Return the database that a SELECT names, or raise `Failed` if it names none."""
    database = parse_integer(b" ".join(request[1:]))
    if database is None or database < 0:
        command = " ".join(map(quote_arg, request[:3]))
        raise Failed(f"the writes to import are damaged: {command} names no database")
    return database


def _rewrite_expire(unit_ms: int, request: Request, sent_ms: int) -> Request:
    """Rewrite EXPIRE or PEXPIRE as PEXPIREAT. `unit_ms` is the unit of the command's TTL."""
    _, key, ttl, *options = request
    return (b"PEXPIREAT", key, _absolute_expiry_ms(ttl, unit_ms, sent_ms), *options)


def _rewrite_setex(unit_ms: int, request: Request, sent_ms: int) -> Request:
    """Rewrite SETEX or PSETEX as SET with PXAT. `unit_ms` is the unit of the command's TTL."""
    _, key, ttl, value = request
    return b"SET", key, value, b"PXAT", _absolute_expiry_ms(ttl, unit_ms, sent_ms)


def _rewrite_set(request: Request, sent_ms: int) -> Request:
    """Replace the EX or PX option of a SET with the equivalent PXAT."""
    units = {b"EX": _SECOND_MS, b"PX": 1}
    args = list(request)
    for index in range(3, len(args) - 1):
        unit_ms = units.get(args[index].upper())
        if unit_ms is not None:
            args[index : index + 2] = (
                b"PXAT",
                _absolute_expiry_ms(args[index + 1], unit_ms, sent_ms),
            )
            break
    return tuple(args)


def _rewrite_restore(request: Request, sent_ms: int) -> Request:
    """Convert the relative TTL of a RESTORE to an absolute one (ABSTTL).

    The TTL is in units of 1 ms, and counts from the Unix time `sent_ms`; 0 means no expiry.
    """
    _, key, ttl, dump, *options = request
    if ttl == b"0" or b"ABSTTL" in [option.upper() for option in options]:
        return request
    return (b"RESTORE", key, _absolute_expiry_ms(ttl, 1, sent_ms), dump, *options, b"ABSTTL")


def _absolute_expiry_ms(ttl: bytes, unit_ms: int, sent_ms: int) -> bytes:
    """Return the Unix time in milliseconds at which a TTL, in units of `unit_ms`, ends."""
    return b"%d" % (sent_ms + (parse_integer(ttl) or 0) * unit_ms)


_EXPIRY_REWRITERS: Final[Mapping[bytes, Callable[[Request, int], Request]]] = {
    b"EXPIRE": partial(_rewrite_expire, _SECOND_MS),
    b"PEXPIRE": partial(_rewrite_expire, 1),
    b"SETEX": partial(_rewrite_setex, _SECOND_MS),
    b"PSETEX": partial(_rewrite_setex, 1),
    b"SET": _rewrite_set,
    b"RESTORE": _rewrite_restore,
}
