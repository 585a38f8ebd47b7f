"""`make test` skips extended tests, and fails an unmarked test that uses a socket or a process."""

import pytest

from tests.support.tiers import TESTS

SETTINGS = """
[pytest]
addopts = -p tests.support.quick "-mnot thorough"
markers =
    extended
    smoke
"""
BOTH_TIERS = """
import pytest

def test_quick(): pass

@pytest.mark.extended
def test_slow(): pass
"""
REAL_IO = """
import socket, subprocess, pytest

@pytest.fixture
def connection():
    with socket.create_server(("127.0.0.1", 0)) as server:
        socket.create_connection(server.getsockname()).close()

def test_connection(connection): pass

def test_process(): subprocess.run(["true"])

@pytest.mark.smoke
def test_exempt(connection): pass

def test_without_io(): pass
"""


@pytest.fixture
def run(pytester, monkeypatch):
    def run_tests(source, *arguments):
        pytester.makepyfile(test_file=source)
        return pytester.runpytest_subprocess(*arguments)

    monkeypatch.setenv("PYTHONPATH", str(TESTS.parent))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeini(SETTINGS)
    return run_tests


@pytest.mark.parametrize(
    "arguments, is_run",
    [("", False), ("-x", False), ("test_file.py", True), ("-k slow", True), ("-m extended", True)],
)
def test_an_extended_test_runs_only_if_it_is_named(run, arguments, is_run):
    result = run(BOTH_TIERS, "-v", *arguments.split())

    assert pytest.ExitCode.OK == result.ret
    assert is_run == ("test_slow PASSED" in result.stdout.str())


def test_an_unmarked_test_may_neither_connect_nor_start_a_process(run):
    result = run(REAL_IO)

    result.assert_outcomes(failed=2, passed=2)
    result.stdout.fnmatch_lines(["*it uses socket.connect", "*it uses *subprocess.Popen"])
