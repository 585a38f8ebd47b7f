"""SLOWLOG, LATENCY and MODULE.

Responsible for the replies. `slow_commands` has the slow commands, and `latencies` the times of all answers, both only after
CONFIG SET has turned them on.
"""

from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

from leto.kv import Command, subcommand_for
from leto.kv.errors import wrong_arity
from leto.resp import OK, ErrorReply, Reply, Request, Verbatim, parse_integer
from leto.server.keys.slow_commands import SlowCommands

Answer: TypeAlias = Callable[[SlowCommands, Request], Reply]

_NO_COUNT: Final = ErrorReply("ERR count should be greater than or equal to -1")
_ADVICE: Final = (
    b"LATENCY HISTOGRAM tells how long clients have waited for the answers to each command, once"
    b" CONFIG SET latency-monitor-threshold <milliseconds> has asked for it.\n"
)
_SHOWN: Final = 10  # slow commands, if no count is given; Redis's


def _slow_commands(slow: SlowCommands, words: Request) -> Reply:
    if len(words) > 1:
        return wrong_arity("slowlog|get")
    count = parse_integer(words[0]) if words else _SHOWN
    return _NO_COUNT if count is None or count < -1 else slow.last(count)


def _reset_slow_commands(slow: SlowCommands, _words: Request) -> Reply:
    slow.reset()
    return OK


def _histogram(slow: SlowCommands, words: Request) -> Reply:
    return slow.latencies.histogram([word.decode("utf-8", "replace").lower() for word in words])


def _graph(_slow: SlowCommands, words: Request) -> Reply:
    shown = words[0].decode("utf-8", "surrogateescape")
    return ErrorReply(f"ERR No samples available for event '{shown}'")


_ANSWERS: Final[Mapping[str, Answer]] = {
    "slowlog|get": _slow_commands,
    "slowlog|len": lambda slow, _: len(slow),
    "slowlog|reset": _reset_slow_commands,
    "module|list": lambda *_: (),
    "latency|doctor": lambda *_: Verbatim(_ADVICE),
    "latency|graph": _graph,
    "latency|histogram": _histogram,
    "latency|history": lambda slow, words: slow.latencies.history(words[0]),
    "latency|latest": lambda slow, _: slow.latencies.latest(),
    "latency|reset": lambda slow, words: slow.latencies.reset(words),
}


def recordings(request: Request, slow: SlowCommands) -> Reply:
    """Answer SLOWLOG, LATENCY or MODULE."""
    asked = subcommand_for(request)
    return _ANSWERS[asked.name](slow, request[2:]) if isinstance(asked, Command) else asked
