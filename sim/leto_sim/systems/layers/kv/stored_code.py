"""A model of the script cache and of the function libraries, for `kv-walk`.

Each script and each function returns a constant (its *result*), which shows which code has run.
"""

from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha1
from random import Random
from typing import Final

from leto.resp import OK, ErrorReply, Reply, Request
from leto_sim.systems.layers.kv.calls import MachineCall
from leto_sim.world.result import PropertyViolated

STORED_CODE_STAYS: Final = "scripts and functions stay until they are removed or replaced"
_EVAL_CACHED_MS_MIN: Final = 1_800_000  # EVAL caches a script for at least this long after a use
_FOREVER_MS: Final = 1 << 62
_SCRIPT_RESULTS: Final = (1, 2)
_LIBRARY_NAMES: Final = (b"one", b"two")
_FUNCTION_NAMES: Final = (b"first", b"second")
_LIBRARY: Final = b"#!lua name=%b\nredis.register_function('%b', function() return %d end)"


class StoredCode:
    """The scripts and libraries that the machine must have, and a source of calls that use them.

    The model changes when a reply is checked, so several calls may share one log entry.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._cached_until_ms: dict[int, int] = {}  # by the script's result; it may stay longer
        self._libraries: dict[bytes, tuple[bytes, int]] = {}  # the function's name and result

    def draw_call(self, rng: Random) -> MachineCall:
        """Return a call that stores, runs or removes a script or a library."""
        result = rng.choice(_SCRIPT_RESULTS)
        source, digest = _source_and_digest(result)
        library, function = rng.choice(_LIBRARY_NAMES), rng.choice(_FUNCTION_NAMES)
        code = _LIBRARY % (library, function, result)
        # For each request: its weight, and a function that says whether its reply is right.
        choices: dict[Request, tuple[int, Callable[[Reply], bool]]] = {
            (b"EVAL", source, b"0"): (2, lambda reply: self._on_run(result, reply)),
            (b"EVALSHA", digest, b"0"): (6, lambda reply: self._on_evalsha(result, reply)),
            (b"SCRIPT", b"LOAD", source): (2, lambda reply: self._on_load(result, digest, reply)),
            (b"SCRIPT", b"FLUSH"): (1, self._on_script_flush),
            (b"FUNCTION", b"LOAD", b"REPLACE", code): (
                3,
                lambda reply: self._on_library_load(library, (function, result), reply),
            ),
            (b"FUNCTION", b"DELETE", library): (1, lambda reply: self._on_delete(library, reply)),
            (b"FCALL", function, b"0"): (6, lambda reply: self._on_fcall(function, reply)),
        }
        [request] = rng.choices([*choices], [weight for weight, _ in choices.values()])
        return self._checked_call(request, choices[request][1])

    def calls_that_run_all(self) -> Sequence[MachineCall]:
        """Return a call of each script and function that has been stored."""
        return [
            *(
                self._checked_call(
                    (b"EVALSHA", _source_and_digest(result)[1], b"0"),
                    partial(self._on_evalsha, result),
                )
                for result in self._cached_until_ms
            ),
            *(
                self._checked_call((b"FCALL", function, b"0"), partial(self._on_fcall, function))
                for function, _ in self._libraries.values()
            ),
        ]

    def _checked_call(self, request: Request, is_right: Callable[[Reply], bool]) -> MachineCall:
        """Return a call whose reply must satisfy `is_right`, which also updates the model."""

        def check(reply: Reply) -> None:
            """Update the model, and fail the test if the reply contradicts it."""
            state = f"scripts {self._cached_until_ms} and libraries {self._libraries}"
            if not is_right(reply):
                explanation = f"{request} returns {reply!r} at {self._now_ms()}, with {state}"
                raise PropertyViolated(STORED_CODE_STAYS, explanation)

        return MachineCall(0, request, check)

    def _on_run(self, script_result: int, reply: Reply) -> bool:
        """Record that a script has run and so stays cached; return whether the reply is right."""
        until_ms = self._now_ms() + _EVAL_CACHED_MS_MIN
        self._cached_until_ms[script_result] = max(
            until_ms, self._cached_until_ms.get(script_result, 0)
        )
        return reply == script_result

    def _on_evalsha(self, script_result: int, reply: Reply) -> bool:
        """Return whether EVALSHA's reply is right: NOSCRIPT only if the script may be evicted."""
        if isinstance(reply, ErrorReply) and reply.message.startswith("NOSCRIPT"):
            return self._cached_until_ms.pop(script_result, 0) < self._now_ms()
        return script_result in self._cached_until_ms and self._on_run(script_result, reply)

    def _on_load(self, script_result: int, digest: bytes, reply: Reply) -> bool:
        """Record that SCRIPT LOAD caches a script forever; return whether the reply is right."""
        self._cached_until_ms[script_result] = _FOREVER_MS
        return reply == digest

    def _on_script_flush(self, reply: Reply) -> bool:
        """Empty the model's script cache, and return whether the reply is OK."""
        self._cached_until_ms.clear()
        return reply == OK

    def _on_library_load(
        self, library: bytes, function_and_result: tuple[bytes, int], reply: Reply
    ) -> bool:
        """Model FUNCTION LOAD REPLACE, and return whether its reply is right."""
        other_libraries = [
            stored for library_name, stored in self._libraries.items() if library_name != library
        ]
        if function_and_result[0] in dict(other_libraries):  # the name of a function must be unique
            return isinstance(reply, ErrorReply)
        self._libraries[library] = function_and_result
        return reply == library

    def _on_delete(self, library: bytes, reply: Reply) -> bool:
        """Delete a library from the model; return whether the reply was OK just if it existed."""
        return (reply == OK) == (self._libraries.pop(library, None) is not None)

    def _on_fcall(self, function: bytes, reply: Reply) -> bool:
        """Return whether FCALL has returned the function's result, or an error if it is missing."""
        result = dict(self._libraries.values()).get(function)
        return isinstance(reply, ErrorReply) if result is None else reply == result


def _source_and_digest(result: int) -> tuple[bytes, bytes]:
    """Return the script that returns `result`, and its SHA-1 in hexadecimal."""
    source = b"return %d" % result
    return source, sha1(source, usedforsecurity=False).hexdigest().encode()
