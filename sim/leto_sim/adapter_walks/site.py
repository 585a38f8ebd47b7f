"""The hosts of a walk over the adapters, and the `leto` commands that an operator runs on them."""

import json
import re
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Generator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from importlib import import_module
from io import StringIO
from typing import Any, Final

import attrs

from leto.raft.types import Micros
from leto_sim.hosts import Host, HostWorld
from leto_sim.hosts.journal import Entry
from leto_sim.hosts.process import current_process
from leto_sim.reports.trace import Journal
from leto_sim.runs.system import System
from leto_sim.systems.servers.operator import NO_UNEXPECTED_EXIT
from leto_sim.world.result import PropertyViolated, describe_exception
from leto_sim.world.time import SECOND

DATA: Final = "data"
"""The data directory of each node, below its host's directory."""

RECOVERY_TIMEOUT_S: Final = 60
"""How long anything may take once all faults have ended."""

_SPARE: Final = "spare"
_POLL_S: Final = 0.25
_TIME_LIMIT_S: Final = 3_600
_EXIT_BUG: Final = 70


@attrs.frozen
class CommandResult:
    """The exit code and output of a `leto` command. `exit_code` is None if it was killed."""

    exit_code: int | None
    output: str
    errors: str

    @property
    def json(self) -> Any:  # noqa: ANN401 - decoded JSON
        """The output of a command with `--json`, or None if it has failed before printing any."""
        return json.loads(self.output) if self.output else None

    def __str__(self) -> str:
        return f"exit code {self.exit_code}: {' '.join((self.errors or self.output).split())}"


class _OutputByHost(StringIO):
    """A replacement for `sys.stdout` or `sys.stderr` that keeps the text of each host apart."""

    def __init__(self) -> None:
        super().__init__()
        self._parts = defaultdict[str, list[str]](list)

    def write(self, text: str) -> int:
        process = current_process()
        self._parts[process.name if process else ""].append(text)
        return len(text)

    def take(self, host: Host) -> str:
        """Return what a host has written since the last call."""
        return "".join(self._parts.pop(host.name, ()))


def run_leto(*arguments: str) -> int:
    """Be the `leto` program in a simulated process, and return its exit code."""
    sys.argv = ["leto", *arguments]
    exit_code: int = import_module("leto_adapters.command_line").main()
    return exit_code


class Site(System):
    """The hosts of a cluster's nodes, and a spare one for the operator.

    Attributes:
        world: The simulation. Its Raft checks are off, because they do not support restored data.
    """

    def __init__(self, seed: int, node_count: int, *, traced: bool) -> None:
        names = [f"n{number}" for number in range(1, node_count + 1)]
        self.world = world = HostWorld(
            [*names, _SPARE], seed=seed, time_limit_s=_TIME_LIMIT_S, check_raft=False
        )
        scheduler = world.kernel.scheduler
        super().__init__(seed, scheduler, Journal(scheduler, tuple, traced=traced))
        self._output, self._errors = _OutputByHost(), _OutputByHost()
        world.journal.listeners.append(self._on_host_event)

    @property
    def nodes(self) -> list[Host]:
        """The hosts of the cluster. They exist during `simulate`."""
        return self.world.hosts[:-1]

    @property
    def spare(self) -> Host:
        """The operator's host, which keeps the backups."""
        return self.world.hosts[-1]

    def simulate(self, operator: Callable[[], None]) -> None:
        """Run the world until `operator` returns. All other methods must be called from there."""
        with redirect_stdout(self._output), redirect_stderr(self._errors):
            self.world.simulate(lambda _world: operator())

    def _on_host_event(self, entry: Entry) -> None:
        if not entry.is_minor:
            self.log(f"{entry.source} {entry.text}")

    def log(self, text: str) -> None:
        """Record an event."""
        with self.failing_the_run():
            self.journal.log_event(self.without_paths(text))

    def without_paths(self, text: str) -> str:
        """Remove the real directory of the hosts from a text, since it differs between runs."""
        return text.replace(f"{self.spare.directory.parent}/", "")

    @contextmanager
    def failing_the_run(self) -> Generator[None]:
        """End the run with any exception in the block, which a program might otherwise catch."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - `simulate` raises it
            self.world.kernel.dispatcher.fail(error)

    # --- Time ---

    def time_of(self, unix_ms: int) -> Micros:
        """Convert a Unix time to the time of the simulation."""
        return self.scheduler.now + unix_ms * 1000 - time.time_ns() // 1000

    def wait_until(self, property_name: str, find_obstacle: Callable[[], str | None]) -> None:
        """Wait until `find_obstacle` returns None; violate the property if that takes too long."""
        deadline_us = self.scheduler.now + RECOVERY_TIMEOUT_S * SECOND
        while (obstacle := find_obstacle()) is not None:
            if self.scheduler.now > deadline_us:
                explanation = f"after {RECOVERY_TIMEOUT_S} s without faults, {obstacle}"
                raise PropertyViolated(property_name, self.without_paths(explanation))
            time.sleep(_POLL_S)

    # --- Processes ---

    def start_service(self, host: Host, main: Callable[[], int]) -> None:
        """Start a program that is restarted whenever it returns another exit code than 0."""
        host.start(self._run_service, _Shared(main), host, restarts=True)

    def _run_service(self, main: Callable[[], int], host: Host) -> None:
        with self.failing_the_run():
            self._errors.take(host)
            try:
                exit_code = main()
            except PropertyViolated, AssertionError:
                raise
            except Exception as error:
                explanation = f"{host.name} has crashed: {describe_exception(error)}"
                raise PropertyViolated(NO_UNEXPECTED_EXIT, explanation, node=host.name) from error
            last_lines = self._errors.take(host).splitlines()[-6:]
            if exit_code == _EXIT_BUG:
                explanation = self.without_paths(f"{host.name} has crashed: {' '.join(last_lines)}")
                raise PropertyViolated(NO_UNEXPECTED_EXIT, explanation, node=host.name)
            if exit_code and last_lines:
                self.log(f"{host.name} prints {last_lines[-1]}")
            sys.exit(exit_code)

    def stop(self, host: Host, *, is_orderly: bool) -> None:
        """End a host's program with SIGTERM or a power cut, and keep it from restarting."""
        if not is_orderly:
            host.cut_power()
        host.stop()
        self.wait_until(
            NO_UNEXPECTED_EXIT, lambda: f"{host.name} ignores SIGTERM" if host.is_running else None
        )

    def run(self, host: Host, *arguments: object) -> CommandResult:
        """Run a `leto` command on a host that has no other program. A crash does not repeat it."""
        words = [str(argument) for argument in arguments]
        self._output.take(host), self._errors.take(host)
        exit_codes: list[int] = []
        host.start(_Shared(lambda: exit_codes.append(run_leto(*words))))
        while host.is_running:
            time.sleep(0.02)
        host.stop()
        exit_code = next(iter(exit_codes), None)
        result = CommandResult(exit_code, self._output.take(host), self._errors.take(host))
        summary = "" if "--json" in words else re.sub(r"^exit code \w+", "", str(result))
        self.log(f"{host.name} $ leto {' '.join(words)}: exit code {exit_code}{summary}")
        return result


@attrs.frozen
class _Shared:
    """A function that a simulated process shares with the walk, instead of getting a copy."""

    function: Callable[[], Any]

    def __call__(self) -> Any:  # noqa: ANN401 - the function's result
        return self.function()
