"""SLOWLOG, LATENCY and MODULE.

Responsible for the replies. `slow_commands` has the slow commands, and `latencies` the times of all answers, both only after
CONFIG SET has turned them on.
"""

from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

from leto.kv import Command, subcommand_for
from leto.kv.errors import wrong_arity
from leto.resp import OK, ErrorReply, Reply, Request, Verbatim, parse_integer
from leto.server.keys.slowlog import SlowLog

SubcommandHandler: TypeAlias = Callable[[SlowLog, Request], Reply]

_INVALID_COUNT: Final = ErrorReply("ERR count should be greater than or equal to -1")
_DOCTOR_ADVICE: Final = (
    b"LATENCY HISTOGRAM tells how long clients have waited for the answers to each command, once"
    b" CONFIG SET latency-monitor-threshold <milliseconds> has asked for it.\n"
)
_DEFAULT_ENTRY_COUNT: Final = 10  # slow commands, if no count is given; Redis's


def _slowlog_get(slow: SlowLog, words: Request) -> Reply:
    if len(words) > 1:
        return wrong_arity("slowlog|get")
    count = parse_integer(words[0]) if words else _DEFAULT_ENTRY_COUNT
    return _INVALID_COUNT if count is None or count < -1 else slow.latest_entries(count)


def _slowlog_reset(slow: SlowLog, _words: Request) -> Reply:
    slow.reset()
    return OK


def _latency_histogram(slow: SlowLog, words: Request) -> Reply:
    return slow.latencies.histogram([word.decode("utf-8", "replace").lower() for word in words])


def _latency_graph(_slow: SlowLog, words: Request) -> Reply:
    shown = words[0].decode("utf-8", "surrogateescape")
    return ErrorReply(f"ERR No samples available for event '{shown}'")


_HANDLERS: Final[Mapping[str, SubcommandHandler]] = {
    "slowlog|get": _slowlog_get,
    "slowlog|len": lambda slow, _: len(slow),
    "slowlog|reset": _slowlog_reset,
    "module|list": lambda *_: (),
    "latency|doctor": lambda *_: Verbatim(_DOCTOR_ADVICE),
    "latency|graph": _latency_graph,
    "latency|histogram": _latency_histogram,
    "latency|history": lambda slow, words: slow.latencies.history(words[0]),
    "latency|latest": lambda slow, _: slow.latencies.latest(),
    "latency|reset": lambda slow, words: slow.latencies.reset(words),
}


def diagnostics_reply(request: Request, slow: SlowLog) -> Reply:
    """Answer SLOWLOG, LATENCY or MODULE."""
    asked = subcommand_for(request)
    return _HANDLERS[asked.name](slow, request[2:]) if isinstance(asked, Command) else asked
