"""The kernel confines a search, and no test gets a race because of that."""

import re
import socket
import sqlite3
import tempfile
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from leto_sim.races import landlock
from tests.leto_sim.races.running import FOREIGN_THREAD, UNCONFINED, run, with_suite

pytestmark = [
    pytest.mark.extended,
    pytest.mark.skipif(not landlock.is_available(), reason="needs Landlock"),
]

SEARCH = "--leto-races", "--leto-seeds=3"
RACE = "test_race_with_fixtures"
REFUSED = "it fails after the kernel has refused it a file or a connection; use tmp_path, or pass"
HELPERS = """
import mmap, sqlite3, struct, tempfile

libc = ctypes.CDLL(None)

@pytest.fixture(autouse=True)
def _has_threads():
    twice(int)

def append_in_c(name):
    descriptor = libc.open(os.fsencode(name), os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    return libc.write(descriptor, b"x", 1) == 1 and libc.close(descriptor) == 0
"""


def reasons_in(printed):
    groups = re.findall(r"((?:\S+::test_\w+\n)+)  not searched: (.*)", printed)
    return {name: reason for tests, reason in groups for name in re.findall(r"::(\w+)", tests)}


def pretend_version(version):
    return f"from leto_sim.races import landlock\nlandlock.find_version = lambda: {version}\n"


CHANGES_IN_C = """
with open("mapped", "r+b") as file:
    MAPPED = mmap.mmap(file.fileno(), 0)
os.link("linked", "second name")
with open("second name", "r+b") as file:
    UNLINKED = mmap.mmap(file.fileno(), 0)
os.remove("second name")

@pytest.mark.parametrize("name", APPENDED)
def test_harm_by_appending(name):
    append_in_c(name)

def test_harm_by_deleting():
    libc.unlink(os.fsencode(min(Path("queue").iterdir())))

def test_harm_by_mapping():
    for mapped in MAPPED, UNLINKED:
        mapped[mapped.find(b".")] = ord("x")

def test_harm_by_attaching():
    database = sqlite3.connect(":memory:", isolation_level=None)
    try:
        database.execute("attach 'real.db' as real")
        database.execute("insert into real.runs values (1)")
    finally:
        database.close()
"""


def test_only_the_ordinary_run_changes_older_files_through_c_code(tmp_path):
    for folder in "queue", "leto-runs":
        (tmp_path / folder).mkdir()
    for number in range(9):
        (tmp_path / "queue" / str(number)).touch()
    for name in "mapped", "linked":
        (tmp_path / name).write_text("." * 99)
    with closing(sqlite3.connect(tmp_path / "real.db")) as database:
        database.execute("create table runs (mark)")

    with tempfile.NamedTemporaryFile(dir="/dev/shm") as in_memory:
        appended = ["log", "leto-runs/notes", in_memory.name]
        with_suite(tmp_path, f"{HELPERS}\nAPPENDED = {appended}\n{CHANGES_IN_C}")
        printed = run(tmp_path, *SEARCH, "-kharm")
        assert ["x"] * 3 == [(tmp_path / name).read_text() for name in appended]

    assert 8 == len(list((tmp_path / "queue").iterdir()))
    assert [1, 1] == [(tmp_path / name).read_text().count("x") for name in ("mapped", "linked")]
    with closing(sqlite3.connect(tmp_path / "real.db")) as database:
        assert [(1,)] == database.execute("select * from runs").fetchall()
    assert "5 searched (0 with a race)" in printed
    assert REFUSED in reasons_in(printed)["test_harm_by_attaching"]


@pytest.mark.skipif(landlock.find_version() < 8, reason="this kernel confines only one thread")
def test_a_thread_that_an_import_has_started_is_confined_too(tmp_path):
    addition = f"""{HELPERS}
def append_on_request():
    while libc.read(REQUESTS[0], ctypes.create_string_buffer(1), 1):
        append_in_c("log")
        libc.write(ANSWERS[1], b".", 1)

REQUESTS, ANSWERS = os.pipe(), os.pipe()
threading.Thread(target=append_on_request, daemon=True).start()

def test_harm():
    libc.write(REQUESTS[1], b".", 1)
    libc.read(ANSWERS[0], ctypes.create_string_buffer(1), 1)
"""

    printed = run(with_suite(tmp_path, addition), *SEARCH, "-kharm")

    assert "1 searched (0 with a race)" in printed
    assert "x" == (tmp_path / "log").read_text()


def count_arrivals(server):
    server.settimeout(0)
    count = 0
    with suppress(BlockingIOError):
        while True:
            server.recv(9) if server.type == socket.SOCK_DGRAM else server.accept()[0].close()
            count += 1
    return count


def test_only_the_ordinary_run_reaches_a_server_through_c_code(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the whole path may be too long for a socket
    with ExitStack() as stack:
        tcp = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        unix = stack.enter_context(socket.create_server("server", family=socket.AF_UNIX))
        udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        udp.bind(("127.0.0.1", 0))
        addition = f"""{HELPERS}
connect = libc.connect  # Leto would notice if a run looked it up

def send_in_c(family, kind, address):
    descriptor, address = libc.socket(family, kind, 0), struct.pack("=H", family) + address
    if connect(descriptor, address, len(address)) == 0:
        libc.write(descriptor, b"x", 1)
    libc.close(descriptor)

def local(port):
    return struct.pack("!H4B8x", port, 127, 0, 0, 1)

def test_harm():
    send_in_c(socket.AF_INET, socket.SOCK_STREAM, local({tcp.getsockname()[1]}))
    send_in_c(socket.AF_INET, socket.SOCK_DGRAM, local({udp.getsockname()[1]}))
    send_in_c(socket.AF_UNIX, socket.SOCK_STREAM, b"server")
"""

        printed = run(with_suite(tmp_path, addition), *SEARCH, "-kharm")

        assert "1 searched" in printed
        for protocol, server in {"TCP": tcp, "Unix sockets": unix, "UDP": udp}.items():
            assert (protocol in landlock.unblocked_protocols()) == (1 < count_arrivals(server))


NEW_FILES = """
import uuid

def spill_while_locked(spill):
    lock, kept = threading.Lock(), []

    def write():
        if lock.acquire(blocking=False):
            kept.append(True)
            lock.release()
        else:
            name = f"spill-{uuid.uuid4()}"
            kept.append(spill(name))
            libc.unlink(name.encode())

    twice(write)
    assert [True, True] == kept

def test_new_log():
    logging.FileHandler("app.log").close()
    os.remove("app.log")

def test_new_database():
    sqlite3.connect("test.db").close()
    os.remove("test.db")

@pytest.fixture(scope="module")
def folder():
    os.mkdir("work")
    yield
    os.rmdir("work")

def test_new_folder(folder): ...

def test_new_file_if_contended():
    spill_while_locked(lambda name: Path(name).write_text("x") == 1)

def test_new_file_of_c_if_contended():
    spill_while_locked(append_in_c)
"""


def test_a_test_that_creates_files_elsewhere_is_searched_only_with_the_flag(tmp_path):
    with_suite(tmp_path, HELPERS + NEW_FILES)

    confined = run(tmp_path, *SEARCH, "--leto-attempts=0", "-ktest_new")
    unconfined = run(tmp_path, *SEARCH, UNCONFINED, "-ktest_new")

    reasons = reasons_in(confined)
    assert "0 searched (0 with a race), 0 without a thread, 5 could not be searched" in confined
    assert f"it creates {tmp_path / 'app.log'}, where a search" in reasons["test_new_log"]
    assert REFUSED in reasons["test_new_file_of_c_if_contended"]
    assert all(f"use tmp_path, or pass {UNCONFINED}" in reason for reason in reasons.values())
    assert "5 searched (0 with a race)" in unconfined
    assert "the kernel has not kept C code from files and servers" in unconfined


def test_what_python_and_libraries_write_on_their_own_needs_no_flag(tmp_path, monkeypatch):
    # With a long path, multiprocessing writes to /tmp instead, and that test is not searched.
    monkeypatch.delenv("TMPDIR", raising=False)
    (tmp_path / "imported_late.py").touch()
    addition = f"""{HELPERS}
import multiprocessing.pool
from hypothesis import given, settings, strategies

def test_own_temporary_files():
    with tempfile.TemporaryDirectory() as folder, open(os.devnull, "w"), open("/dev/stderr", "w"):
        assert append_in_c(Path(folder, "log"))

def test_own_temporary_table():
    database = sqlite3.connect("")
    database.executescript("pragma cache_size = 1; create table t as select zeroblob(99999)")
    database.close()

def test_own_semaphores_and_shared_values():
    value = multiprocessing.get_context("fork").Value("i")
    with multiprocessing.pool.ThreadPool(1) as pool, value.get_lock():
        assert 0 == pool.apply(int)

def test_own_missing_files():
    with pytest.raises(FileNotFoundError):
        Path("missing/file").touch()
    Path("missing").unlink(missing_ok=True)

def test_own_bytecode_and_a_race(counter):
    if is_simulated():
        import imported_late
    twice(counter.add)
    assert 2 == counter.total

@settings(max_examples=2, deadline=None, phases=["reuse", "generate"])  # "explain" runs git
@given(strategies.integers())
def test_own_examples_and_a_race(number):
    counter = Counter()
    twice(counter.add)
    assert 2 == counter.total
"""

    printed = run(with_suite(tmp_path, addition), "--leto-races", "--leto-seeds=8", "-ktest_own")

    assert "6 searched (2 with a race), 0 without a thread, 0 could not be searched" in printed
    for view in re.findall(r"view +(.*)", printed) or ["no view"]:
        assert Path(tmp_path, view).is_file()


@pytest.mark.parametrize("version", [0, 3])
def test_without_landlock_a_test_is_searched_only_with_the_flag(tmp_path, version):
    (tmp_path / "conftest.py").write_text(pretend_version(version))

    plain = run(with_suite(tmp_path), *SEARCH, "-k", RACE)
    flagged = run(tmp_path, *SEARCH, UNCONFINED, "-k", RACE)

    assert "1 passed" in plain
    assert f"Linux 6.7 or newer with Landlock; pass {UNCONFINED}" in reasons_in(plain)[RACE]
    assert re.search(f"rerun .* --leto-races {UNCONFINED}", flagged)


def test_the_summary_names_what_an_older_kernel_cannot_block(tmp_path):
    (tmp_path / "conftest.py").write_text(pretend_version(4))

    printed = run(with_suite(tmp_path), *SEARCH, "-k", RACE)

    assert "this kernel cannot keep C code from using Unix sockets or UDP" in printed
    assert "1 searched (1 with a race)" in printed


def test_no_search_runs_beside_a_thread_that_an_older_kernel_cannot_confine(tmp_path):
    (tmp_path / "conftest.py").write_text(pretend_version(4) + FOREIGN_THREAD)

    printed = run(with_suite(tmp_path), *SEARCH, "-k", RACE)

    assert f"an import has started a thread; pass {UNCONFINED}" in reasons_in(printed)[RACE]


@pytest.mark.parametrize("is_confined", [True, False])
def test_the_notice_about_a_socket_of_c_says_what_the_kernel_blocks(tmp_path, is_confined):
    addition = f"""{HELPERS}
RUNS = []

def test_late_socket():
    RUNS.append(None)
    if len(RUNS) > 5:  # after the runs that decide whether the test is searched
        ctypes.CDLL(None).connect
"""
    flags = ["--leto-races", "--leto-seeds=8", *([] if is_confined else [UNCONFINED])]

    printed = " ".join(run(with_suite(tmp_path, addition), *flags, "-klate_socket").split())

    assert "C code has used a real socket" in printed
    assert is_confined == ("the kernel has blocked new TCP connections" in printed)


def test_a_temporary_directory_may_be_chosen_at_import(tmp_path):
    addition = f"""{HELPERS}
TEMPORARY = tempfile.gettempdir()

def test_chosen_at_import():
    tempfile.TemporaryDirectory(dir=TEMPORARY).cleanup()
"""

    printed = run(with_suite(tmp_path, addition), *SEARCH, "-kchosen_at_import")

    assert {} == reasons_in(printed)
    assert "1 searched (0 with a race)" in printed
