"""`pytest --leto-races` in processes of its own, as a maintainer runs it."""

import re
import shlex
import signal
import socket
import time
from xml.etree import ElementTree as ET

import pytest

from tests.leto_sim.races.running import FOREIGN_THREAD, SUITE, UNCONFINED, run, start, with_suite

pytestmark = pytest.mark.extended

NAMES = re.findall(r"def (test_\w+)", SUITE)
RACE = "test_race_with_fixtures"


def verdicts_in(output):
    return re.findall(r"(?m)::(test_\w+).* (PASSED|FAILED|ERROR|XFAIL|XPASS)\b.*%\]$", output)


def test_an_unchanged_suite_gets_its_verdicts_and_a_summary(tmp_path):
    verdicts = {"race": "FAILED", "xfail": "XFAIL"}
    expected = [(name, verdicts.get(name.split("_")[1], "PASSED")) for name in NAMES]
    expected.remove(("test_ordinary_failure", "PASSED"))
    expected += [("test_ordinary_failure", "FAILED"), ("test_ordinary_error", "ERROR")]

    output = run(with_suite(tmp_path), "--leto-races", "--leto-seeds=8", "-vrP", "--junitxml=x.xml")

    reasons = dict(re.findall(r"::test_unsearched_(\w+)\n  not searched: (.*)", output))
    cases = ET.parse(tmp_path / "x.xml").iter("testcase")
    assert sorted(expected) == sorted(verdicts_in(output))
    assert sorted(NAMES) == sorted(case.get("name").partition("[")[0] for case in cases)
    assert "16 searched (7 with a race), 1 without a thread, 9 could not be searched" in output
    assert "in the simulator, it uses another process" == reasons["subprocess"]
    assert "the process of its search has ended with the signal 9" == reasons["crash"]
    assert "one run takes too long" == reasons["endless_loop"]
    assert "in the simulator, one run takes too much work" == reasons["heavy"]
    assert "in the simulator, it does not end" == reasons["hang"]
    assert "C code uses a real socket" == reasons["socket_of_c"]
    assert "it runs a simulation of its own" == reasons["simulation"]
    assert "may depend on the runs before it" in reasons["third_run"]
    assert "when it is repeated, it fails with FileExistsError" in reasons["second_run"]
    assert "IndexError: pop from empty list" in output.partition("notices of the simulator")[2]
    assert "That is a bug, unless the program may rely" in output
    assert "stalled     a thread that is started at test_it.py" in output
    assert "behaved differently" not in output
    assert "8 runs passed" in output
    assert re.search(r"holds +at \d+ of \d+ points", output)


def test_the_default_search_shows_the_line_and_a_command_that_repeats_the_failure(tmp_path):
    found = run(with_suite(tmp_path), "--leto-races", "-k", RACE)
    (command,) = re.findall(r"E +rerun +PYTHONHASHSEED=0 pytest (.*)", found)
    again = run(tmp_path, *shlex.split(command))

    for printed in (found, again):
        assert re.search(r"stalled +before test_it.py:\d+ in add: self.total = old \+ 1", printed)
        assert "assert (2, 1, 'once') == (1, 1, 'once')" in printed


def test_a_search_that_can_afford_only_a_few_seeds_says_so(tmp_path):
    addition = """
def test_stress_light():
    twice(int)

def test_stress_medium():
    twice(lambda: [time.sleep(0.001) for _ in range(1_500)])

def test_stress_heavy():
    twice(lambda: [time.sleep(0.0001) for _ in range(4_500)])
    number = next(RUN_NUMBERS)
    if is_simulated():  # a file of the ordinary run would be older than the search
        Path("runs").write_text(str(number))
"""

    printed = run(with_suite(tmp_path, addition), "--leto-races", UNCONFINED, "-kstress")

    seeds = re.findall(
        r"stress_(\w+)\n.* only (\d) seeds?; ask for more with --leto-seeds", printed
    )
    assert [("medium", "3"), ("heavy", "1")] == seeds
    assert "3" == (tmp_path / "runs").read_text()  # two calm runs and the seed, but no census


def test_the_work_of_a_run_is_limited_and_not_that_of_all_runs(tmp_path):
    addition = """
def test_light():
    twice(lambda: [time.sleep(0) for _ in range(150)])  # about 20,000 units of work
    if is_simulated():
        sys.modules["leto_sim.races.world"].RUN_WORK_MAX = 100_000
"""
    options = "--leto-races", "--leto-seeds=10"

    printed = run(with_suite(tmp_path, addition), *options, "test_it.py::test_light")

    assert "1 searched (0 with a race)" in printed


def test_without_the_option_nothing_is_searched_or_loaded(tmp_path):
    addition = "def test_modules():\n    assert 'leto_sim.races' not in sys.modules"

    printed = run(with_suite(tmp_path, addition), "-k", f"{RACE} or test_modules")

    assert "2 passed" in printed
    assert "search for races" not in printed


def test_the_marker_selects_a_test_and_asks_for_long_stalls(tmp_path):
    name = "test_correct_unless_the_machine_is_slow"
    addition = f"{name} = pytest.mark.leto(stalls=True, seeds=200)({name})"

    printed = run(with_suite(tmp_path, addition), "--leto-races", "-m", "leto")

    assert "1 searched (1 with a race), 0 without a thread" in printed


def test_the_first_failure_ends_the_search_if_pytest_is_to_stop_then(tmp_path):
    printed = run(with_suite(tmp_path), "--leto-races", "-x", "-k", f"{RACE} or with_asyncio")

    assert "not searched: pytest was stopped before its search" in printed
    assert "1 failed, 1 passed" in printed


ENDLESS_SEARCH = """
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN

@pytest.fixture(scope="session")
def service():
    Path("service").touch()
    yield
    Path("service").unlink()

@pytest.mark.leto(seeds=100_000)
def test_long_search(service):
    twice(int)
    if is_simulated():
        Path("searching").touch()
"""


def wait_until(condition):
    deadline_s = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


@pytest.mark.parametrize(
    "number, conftest",
    [(signal.SIGINT, ""), (signal.SIGINT, FOREIGN_THREAD), (signal.SIGKILL, "")],
    ids=["interrupted", "interrupted with a fresh process", "killed"],
)
def test_a_search_ends_with_pytest_and_tears_down_its_fixtures(tmp_path, number, conftest):
    (tmp_path / "conftest.py").write_text(conftest)
    with_suite(tmp_path, ENDLESS_SEARCH)

    with start(tmp_path, "--leto-races", UNCONFINED, "-klong_search") as process:
        wait_until((tmp_path / "searching").exists)
        process.send_signal(number)
        process.wait()

    wait_until(lambda: not (tmp_path / "service").exists())


def test_each_test_that_requests_a_wider_fixture_with_a_thread_is_searched(tmp_path):
    addition = """
@pytest.fixture(scope="module", autouse=True)
def _monitor():
    timer = threading.Timer(1_000, int)
    timer.start()
    yield
    timer.cancel()

@pytest.fixture
def client(echo_address): ...

def test_shared_first(echo_address): ...
def test_shared_second(client): ...
def test_shared_by_autouse_only(): ...
"""

    printed = run(with_suite(tmp_path, addition), "--leto-races", "--leto-seeds=1", "-kshared")

    assert "2 searched (0 with a race), 1 without a thread, 0 could not be searched" in printed


def test_xdist_and_coverage_work_through_a_fresh_process(tmp_path):
    plugins = ["-p", "xdist.plugin", "-n1", "-p", "pytest_cov.plugin", "--cov=test_it"]
    chosen = f"{RACE} or crash or new_instance"

    printed = run(with_suite(tmp_path), "--leto-races", "--leto-seeds=3", *plugins, "-k", chosen)

    assert "2 searched (1 with a race), 0 without a thread, 1 could not be searched" in printed
    assert "1 failed, 2 passed" in printed
    assert re.search(r"test_it.py +\d+ +\d+ +[1-9]\d%", printed)


def test_coverage_with_a_context_for_each_test_does_not_prevent_the_search(tmp_path):
    coverage = "-p", "pytest_cov.plugin", "--cov=test_it", "--cov-context=test", "-Wignore"

    printed = run(with_suite(tmp_path), "--leto-races", "--leto-seeds=1", *coverage, "-knew_inst")

    assert "1 searched (0 with a race)" in printed
    assert re.search(r"test_it.py +\d+ +\d+ +[1-9]\d%", printed)


def test_a_fresh_process_that_cannot_fork_either_does_the_search_itself(tmp_path):
    printed = run(with_suite(tmp_path, FOREIGN_THREAD), "--leto-races", UNCONFINED, "-k", RACE)

    assert "1 searched (1 with a race)" in printed


def test_a_fresh_process_that_fails_leaves_the_verdict(tmp_path):
    only_once = "import os\nos.mkdir('once')"
    (tmp_path / "conftest.py").write_text(f"{FOREIGN_THREAD}\n{only_once}")

    printed = run(with_suite(tmp_path), "--leto-races", "-k", RACE)

    assert "pytest has failed in a fresh process: E   FileExistsError" in printed
    assert "1 passed" in printed


@pytest.mark.parametrize("conftest", ["", FOREIGN_THREAD], ids=["fork", "fresh"])
def test_no_socket_reaches_a_real_address_during_a_search(tmp_path, conftest):
    (tmp_path / "conftest.py").write_text(conftest)
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        addition = f"""
def connect():
    client = socket.socket(type=socket.SOCK_DGRAM)
    client.connect({server.getsockname()})
    return client

try:
    with connect() as client:
        client.send(b"import")
except ConnectionError:
    pass

@pytest.fixture(scope="session")
def wide_client():
    with connect() as client:
        client.send(b"fixture")
        yield client

def test_sends_through_a_fixture(wide_client):
    twice(int)
    wide_client.send(b"test")

def test_sends_through_a_global(clients=[]):
    twice(int)
    clients += [] if clients else [connect()]
    clients[0].send(b"global")
"""
        run(
            with_suite(tmp_path, addition), "--leto-races", "--leto-seeds=1", "-Wdefault", "-ksends"
        )
        server.settimeout(0)

        assert [b"import", b"fixture", b"test", b"global"] == [server.recv(9) for _ in range(4)]
        with pytest.raises(BlockingIOError):
            server.recv(100)


def test_a_misspelled_option_of_the_marker_is_an_error(pytester):
    pytester.makepyfile("import pytest\n@pytest.mark.leto(seed=5)\ndef test_it(): ...")

    pytester.runpytest("--leto-races").stderr.fnmatch_lines(["*unknown option seed;*"])


def test_an_unknown_version_of_pytest_only_runs_the_tests(tmp_path):
    (tmp_path / "conftest.py").write_text("import pytest\npytest.version_tuple = (99, 0, 0)")

    printed = run(with_suite(tmp_path), "--leto-races", "-k", RACE)

    assert "--leto-races needs pytest 7.4 to 9.x" in printed
    assert "1 passed" in printed
