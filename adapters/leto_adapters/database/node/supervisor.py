"""The parent of the node's process, which starts it again if it dies.

It forks after the code has been loaded, so the two share most of their memory, and a restart takes
only milliseconds.
"""

import asyncio
import logging
import os
import signal
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NoReturn

from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.database.node.launcher import LISTENER_DESCRIPTOR
from leto_adapters.database.node.owners import Owner
from leto_adapters.database.node.preparation import prepare_process
from leto_adapters.database.node.process import NodeProcess
from leto_adapters.database.node.runner import RESTART_DELAY_MAX_S, RESTART_DELAY_S, NodeRunner
from leto_adapters.database.node.settings import NodeSettings
from leto_adapters.database.node.users import UserKey
from leto_adapters.runtime.event_loop import new_event_loop

_EXIT_STILL_NEEDED: Final = 75  # a signal has stopped the node
_EXIT_BUG: Final = 70
_QUICK_RESTARTS_MAX: Final = 10  # in a row, before connections are told that the node cannot run
_STABLE_AFTER_S: Final = 5.0
_PAUSE_S: Final = 0.05


class Supervisor:
    """The supervisor of the node that `instructions` from `ProcessClient` describe."""

    def __init__(self, instructions: Mapping[str, Any]) -> None:
        self._settings = NodeSettings.decode(instructions["settings"])
        owner = instructions["owner"]
        prepare_process(self._settings, owner and Owner(*owner))
        self._key = UserKey(*instructions["key"])
        self._child = 0
        self._is_terminating = False
        self._crash = ""  # how the last child has died
        self._crash_count = 0
        logs.LOGGER.setLevel(instructions["log_level"])

    def run(self) -> None:
        """Return when the node is no longer needed, or after SIGTERM."""
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, self._terminate)
        while not self._is_terminating:
            stable_at = time.monotonic() + self._delay_s + _STABLE_AFTER_S
            self._child = os.fork() or self._run_child()
            code = os.waitstatus_to_exitcode(os.waitpid(self._child, 0)[1])
            self._child = 0
            if code == 0:
                return
            if code == _EXIT_STILL_NEEDED or time.monotonic() > stable_at:
                self._crash, self._crash_count = "", 0
            if code != _EXIT_STILL_NEEDED:
                self._crash = f"signal {-code}" if code < 0 else f"exit code {code}"
                self._crash_count += 1
                time.sleep(_PAUSE_S)

    @property
    def _delay_s(self) -> float:
        excess = max(self._crash_count - _QUICK_RESTARTS_MAX, 0)
        return min(excess * RESTART_DELAY_S, RESTART_DELAY_MAX_S)

    def _terminate(self, *_: object) -> None:
        self._is_terminating = True
        if self._child:
            with suppress(ProcessLookupError):
                os.kill(self._child, signal.SIGTERM)

    def _run_child(self) -> NoReturn:
        code = _EXIT_BUG
        try:
            with asyncio.Runner(loop_factory=new_event_loop) as runner:
                code = runner.run(self._serve())
        finally:
            os._exit(code)

    async def _serve(self) -> int:
        process = NodeProcess(self._settings, self._key, is_command=False)
        logging.getLogger().addHandler(process.log_handler)
        await process.serve(socket.socket(fileno=LISTENER_DESCRIPTOR), self._run_node)
        return _EXIT_STILL_NEEDED if process.is_needed() else 0

    async def _run_node(self, runner: NodeRunner) -> None:
        if self._crash:
            logs.log(LogLevel.ERROR, "the database's node has died", reason=self._crash)
        if self._delay_s:
            runner.failure = f"its process keeps dying ({self._crash})"
            await asyncio.sleep(self._delay_s)
        await runner.run_forever()
