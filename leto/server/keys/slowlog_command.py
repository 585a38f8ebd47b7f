"""The SLOWLOG, LATENCY and MODULE commands.

This module builds the replies. The data comes from `slowlog` and `latencies`, which record nothing
until CONFIG SET enables them.
"""

from collections.abc import Callable, Mapping
from typing import Final

from leto.kv import Command, subcommand_for
from leto.kv.errors import wrong_arity
from leto.resp import OK, ErrorReply, Reply, Request, Verbatim, parse_integer
from leto.server.keys.slowlog import SlowLog

type SubcommandHandler = Callable[[SlowLog, Request], Reply]

_INVALID_COUNT: Final = ErrorReply("ERR count should be greater than or equal to -1")
_DOCTOR_ADVICE: Final = (
    b"LATENCY HISTOGRAM shows the latency of each command. Enable it with CONFIG SET"
    b" latency-monitor-threshold <milliseconds>.\n"
)
_DEFAULT_ENTRY_COUNT: Final = 10  # for SLOWLOG GET without a count, as in Redis


def _slowlog_get(slowlog: SlowLog, args: Request) -> Reply:
    """Serve SLOWLOG GET [count]."""
    if len(args) > 1:
        return wrong_arity("slowlog|get")
    count = parse_integer(args[0]) if args else _DEFAULT_ENTRY_COUNT
    return _INVALID_COUNT if count is None or count < -1 else slowlog.latest_entries(count)


def _slowlog_reset(slowlog: SlowLog, _args: Request) -> Reply:
    slowlog.reset()
    return OK


def _latency_histogram(slowlog: SlowLog, args: Request) -> Reply:
    """Serve LATENCY HISTOGRAM [command ...]."""
    return slowlog.latencies.histogram([arg.decode("utf-8", "replace").lower() for arg in args])


def _latency_graph(_slowlog: SlowLog, args: Request) -> Reply:
    """Serve LATENCY GRAPH. Leto draws no graphs, so the reply is always a "no samples" error."""
    event = args[0].decode("utf-8", "surrogateescape")
    return ErrorReply(f"ERR No samples available for event '{event}'")


_HANDLERS: Final[Mapping[str, SubcommandHandler]] = {
    "slowlog|get": _slowlog_get,
    "slowlog|len": lambda slowlog, _: len(slowlog),
    "slowlog|reset": _slowlog_reset,
    "module|list": lambda *_: (),
    "latency|doctor": lambda *_: Verbatim(_DOCTOR_ADVICE),
    "latency|graph": _latency_graph,
    "latency|histogram": _latency_histogram,
    "latency|history": lambda slowlog, args: slowlog.latencies.history(args[0]),
    "latency|latest": lambda slowlog, _: slowlog.latencies.latest(),
    "latency|reset": lambda slowlog, args: slowlog.latencies.reset(args),
}


def diagnostics_reply(request: Request, slowlog: SlowLog) -> Reply:
    """Execute a subcommand of SLOWLOG, LATENCY or MODULE, and return its reply."""
    subcommand = subcommand_for(request)
    return (
        _HANDLERS[subcommand.name](slowlog, request[2:])
        if isinstance(subcommand, Command)
        else subcommand
    )
