"""One run of an ordinary test: pytest's setup, call and teardown, with the hooks of all plugins."""

import warnings
from collections.abc import Callable
from functools import partial
from typing import Any, Literal

import pytest

from leto_sim.hosts.errors import Killed
from leto_sim.races import internals


class Repetition:
    """A test that can be called any number of times, with new fixtures.

    Args:
        item: The test.
        renews_all_fixtures: Whether that includes the fixtures of wider scopes.

    Attributes:
        thread_errors: pytest's warnings about exceptions in the threads of the last run.
    """

    def __init__(self, item: pytest.Function, *, renews_all_fixtures: bool) -> None:
        self.thread_errors: list[str] = []
        self._item, self._hook, self._is_total = item, item.ihook, renews_all_fixtures
        self._errors: list[BaseException] = []

    def __call__(self, _world: object) -> None:
        """Run the test, and raise its first error."""
        self._errors.clear()
        filters: dict[str, Callable[..., bool]] = {
            "pytest_runtest_logreport": lambda **_: False,  # of subtests
            "pytest_exception_interact": self._on_subtest_failed,
        }
        with (
            internals.intercepting_hooks(self._item.config, filters),
            warnings.catch_warnings(record=True) as caught,
        ):
            self._run_phases()
        category = pytest.PytestUnhandledThreadExceptionWarning
        self.thread_errors = [str(one.message) for one in caught if one.category is category]
        errors, self._errors = self._errors, []
        if errors:
            raise errors[0]

    def tear_down_wider_fixtures(self) -> None:
        with internals.finishing_teardown(self._item, is_total=True):
            pass

    def _run_phases(self) -> None:
        item, hook = self._item, self._hook
        internals.reset(item)
        try:
            self._run_phase("setup", partial(hook.pytest_runtest_setup, item=item))
            if not self._errors:
                self._run_phase("call", partial(hook.pytest_runtest_call, item=item))
        finally:
            kept = None if self._is_total else item.parent
            with internals.finishing_teardown(item, is_total=self._is_total):
                self._run_phase(
                    "teardown", partial(hook.pytest_runtest_teardown, item=item, nextitem=kept)
                )

    def _run_phase(
        self, when: Literal["setup", "call", "teardown"], call_hook: Callable[[], object]
    ) -> None:
        try:
            call_hook()
        except Killed:
            raise
        except BaseException as error:  # noqa: BLE001 - it is raised after the teardown
            self._errors.append(error)
        if unittest_error := internals.take_unittest_error(self._item):
            self._errors.append(unittest_error)
        # Fixtures such as `tmp_path` need a report. That of a failure would take long to format.
        call = pytest.CallInfo.from_call(lambda: None, when)
        report = self._hook.pytest_runtest_makereport(item=self._item, call=call)
        if report.failed:  # a plugin has collected failed checks
            self._errors.append(AssertionError(report.longreprtext))

    def _on_subtest_failed(self, call: pytest.CallInfo[Any], **_others: object) -> bool:
        if call.excinfo is not None:
            self._errors.append(call.excinfo.value)
        return False
