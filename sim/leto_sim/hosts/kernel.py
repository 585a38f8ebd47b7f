"""The part of a simulated world that runs processes: from the start of the test to the clean-up."""

import asyncio
import gc
import inspect
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Final

from leto.raft.types import Micros
from leto_sim.hosts.dispatcher import Dispatcher
from leto_sim.hosts.fakes import install_fakes, seeded_random
from leto_sim.hosts.isolation.marshalling import is_user_module
from leto_sim.hosts.network import Network
from leto_sim.hosts.process import Process
from leto_sim.hosts.teardown import tear_down
from leto_sim.world.time import Scheduler

TEST: Final = "test"
TEST_ADDRESS: Final = "10.0.3.1"


class Kernel:
    """The processes of one run, with the scheduler and the network that they share.

    Args:
        seed: The seed of all random choices.
        scheduler: The source of time.
        network: The network.
        jitter_us: The largest random delay with which a thread wakes up.

    Attributes:
        processes: Every incarnation of every program, and the test.
        scratch: A directory for temporary files, which is deleted after the run.
        test_directory: The test's working directory.
        on_program_error: Called with a process's name, an exception that has not ended the process,
            and whether the program has caught it.
    """

    def __init__(
        self, seed: int, scheduler: Scheduler, network: Network, *, jitter_us: Micros = 0
    ) -> None:
        self.seed, self.scheduler, self.network = seed, scheduler, network
        self.jitter_us = jitter_us
        self.dispatcher = Dispatcher(scheduler)
        self.processes: list[Process] = []
        self.scratch = self.test_directory = Path.cwd()
        self.on_program_error: Callable[[str, BaseException, bool], None] = lambda *_: None
        self._result: object = None
        self.test = Process(self, TEST, TEST_ADDRESS, self._on_test_ended)

    def run(
        self, test: Callable[[], object], on_failure: Callable[[Exception], None] = lambda _: None
    ) -> object:
        """Run an ordinary or async function as the test, end all processes, and return its result.

        `on_failure` sees the error of a failed run while the processes still exist.
        """
        if self.dispatcher.is_stopped:
            raise RuntimeError("a world runs only once; create a new one")
        gc_was_enabled = gc.isenabled()
        gc.disable()  # collections would run finalizers at nondeterministic times
        try:
            with warnings.catch_warnings(), install_fakes(), seeded_random(self.seed):
                # A program that ends relies on the operating system to close its connections.
                warnings.simplefilter("ignore", ResourceWarning)
                try:
                    return self._run(test)
                except Exception as error:
                    on_failure(error)
                    raise
                finally:
                    tear_down(self)
        finally:
            if gc_was_enabled:
                gc.enable()

    def _run(self, test: Callable[[], object]) -> object:
        """Run the test as a simulated process; return its result or raise the first error."""
        self.test.start(lambda: _run_if_coroutine(test()))
        try:
            self.dispatcher.run()
        finally:
            self.dispatcher.activate_process(None)
        if self.dispatcher.failure is not None:
            raise _trim_traceback(self.dispatcher.failure)
        return self._result

    def _on_test_ended(self, result: object, error: BaseException | None) -> None:
        """Store the test's result or error, and stop the simulation."""
        if isinstance(error, SystemExit):  # raising it would end Python, and skip the other seeds
            cause, error = error, AssertionError(f"the test exited with status {error.code or 0}")
            error.__cause__ = cause
        if error is not None:
            self.dispatcher.fail(error)
        for process in self.processes:
            process.report_unread_errors()
        self._result, self.dispatcher.is_stopped = result, True


def _trim_traceback(error: BaseException) -> BaseException:
    """Drop the frames of the simulator and the event loop that precede the user's code."""
    traceback = error.__traceback__
    while traceback is not None and not is_user_module(
        traceback.tb_frame.f_globals.get("__name__", "")
    ):
        traceback = traceback.tb_next
    return error.with_traceback(traceback or error.__traceback__)


def _run_if_coroutine(result: object) -> object:
    """Run `result` if it is a coroutine. Unlike `asyncio.run`, do not wait for other tasks."""
    if inspect.iscoroutine(result):
        return asyncio.new_event_loop().run_until_complete(result)
    return result
