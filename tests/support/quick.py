"""The pytest plugin of `make test`: it selects the quick tier, and rejects real I/O in it."""

import sys
import threading

import pytest

from tests.support.tiers import is_in_extended_folder

AUDIT_EVENTS = {"socket.connect", "subprocess.Popen", "os.fork", "os.posix_spawn", "os.system"}
# The output of these programs is cached, so whichever test comes first runs them.
CACHED_PROGRAMS = {"git", "uname", "/sbin/ldconfig"}


def pytest_configure(config):
    config.pluginmanager.register(RealIoCheck())
    if not has_own_selection(config):
        config.pluginmanager.register(QuickSelection())


def has_own_selection(config):
    """Return whether the command line chooses tests by path, by name or by marker."""
    has_default_markers = f"-m{config.option.markexpr}" in config.getini("addopts")
    return bool(config.option.file_or_dir or config.option.keyword) or not has_default_markers


class QuickSelection:
    """The hooks that leave out the extended tests."""

    def pytest_ignore_collect(self, collection_path):
        """Skip the files of extended folders, whose imports `make test` does not install."""
        if collection_path.match("test_*.py") and is_in_extended_folder(collection_path):
            return b"pytest.mark.smoke" not in collection_path.read_bytes()
        return None

    def pytest_collection_modifyitems(self, config, items):
        extended = [item for item in items if item.get_closest_marker("extended")]
        config.hook.pytest_deselected(items=extended)
        items[:] = [item for item in items if not item.get_closest_marker("extended")]


class RealIoCheck:
    """The hooks that fail an unmarked test if it, or a fixture, connects or starts a process."""

    def __init__(self):
        self.events = set()
        self.earlier_threads = set()
        watched = AUDIT_EVENTS  # the hook outlives this module's globals when Python exits

        def audit(event, arguments):  # a plain function, because it runs even for each `id`
            if event in watched:
                self.record(event, arguments)

        sys.addaudithook(audit)

    def record(self, event, arguments):
        if is_simulating() or threading.current_thread() in self.earlier_threads:
            return
        if event in {"subprocess.Popen", "os.posix_spawn"} and arguments[0] in CACHED_PROGRAMS:
            return
        self.events.add(event)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self):
        self.events.clear()
        self.earlier_threads = set(threading.enumerate()) - {threading.current_thread()}

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        yield
        is_marked = item.get_closest_marker("extended") or item.get_closest_marker("smoke")
        if self.events and not is_marked:
            events = ", ".join(sorted(self.events))
            pytest.fail(f"this test needs @pytest.mark.extended: it uses {events}", pytrace=False)


def is_simulating():
    """Return whether simulated hosts are running. The simulator rejects their real I/O itself."""
    fakes = sys.modules.get("leto_sim.hosts.fakes")
    return hasattr(fakes, "_Installed") and fakes._Installed.is_active
