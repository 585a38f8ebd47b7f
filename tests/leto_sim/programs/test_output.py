"""The search, the shrinking and the rerun execute the same program, and one run is shown."""

import logging
import logging.config
import logging.handlers
import os
import subprocess
import sys
import threading
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from leto_sim import ClassBroken, check_class
from leto_sim.programs import world

pytestmark = pytest.mark.extended


def add_a_handler():
    if not logging.getLogger("audit").hasHandlers():
        logging.getLogger("audit").addHandler(logging.FileHandler("audit.log"))


def add_a_buffer():
    buffer = logging.handlers.MemoryHandler(10, target=logging.FileHandler("audit.log"))
    logging.getLogger("audit").addHandler(buffer)


def use_basic_config():
    logging.basicConfig(filename="audit.log", format="%(message)s")


def use_dict_config():
    handlers = {"file": {"class": "logging.FileHandler", "filename": "audit.log"}}
    logging.config.dictConfig({"version": 1, "handlers": handlers, "root": {"handlers": ["file"]}})


@pytest.mark.parametrize("set_up", [add_a_handler, add_a_buffer, use_basic_config, use_dict_config])
@world.test(hosts=1, seeds=2)
def test_a_program_writes_its_log(w, set_up):
    def main():
        set_up()
        logging.getLogger("audit").warning("paid")

    w.hosts[0].run(main)

    assert "paid\n" == (w.hosts[0].directory / "audit.log").read_text()


@world.test(hosts=1, seeds=1)
def test_a_record_factory_ends_with_its_program(w):
    w.hosts[0].run(logging.setLogRecordFactory, dict)

    assert logging.getLogRecordFactory() is not dict


class Shipper(logging.Handler):
    """`ship` does not take the handler's lock."""

    def __init__(self):
        super().__init__()
        self.pending, self.sent, self.log = [], [], logging.getLogger("shipped")
        self.log.handlers = [self]

    def emit(self, record):
        self.pending.append(record.msg)

    def warn(self):
        self.log.warning("low")

    def ship(self):
        self.sent.extend(self.pending)
        self.pending.clear()


def test_a_race_in_a_handler_is_found():
    with pytest.raises(ClassBroken, match="in ship"):
        check_class(Shipper, ["ship", "warn"], lambda shipper: shipper.sent + shipper.pending)


def speak(seed):
    print("text", seed, flush=True)  # noqa: T201
    sys.stdout.buffer.write(b"bytes %d\n" % seed)
    os.write(sys.stderr.fileno(), b"descriptor %d\n" % seed)
    logging.getLogger("speaker").warning("log %d", seed)


def fail_in_the_third_run(w):
    w.hosts[0].run(speak, w.seed)
    assert w.seed < 2


@world.test(hosts=1, seeds=2)
def test_each_run_captures_its_own_output(w, caplog, capfd):
    w.hosts[0].run(speak, w.seed)

    assert [f"log {w.seed}"] == caplog.messages
    assert f"text {w.seed}\nbytes {w.seed}\n" == capfd.readouterr().out


def test_only_the_reported_run_is_shown(caplog, capfd):
    print("before")  # noqa: T201

    with pytest.raises(AssertionError):
        world.test(hosts=1)(fail_in_the_third_run)()

    assert ("before\ntext 2\nbytes 2\n", "descriptor 2\n") == capfd.readouterr()
    assert ["log 2"] == [line[-5:] for line in caplog.text.splitlines()]


def test_only_the_reported_run_is_shown_without_pytest():
    code = "from tests.leto_sim.programs.test_output import *\n"
    code += "world.test(hosts=1)(fail_in_the_third_run)()"

    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)

    assert "text 2\nbytes 2\n" == done.stdout
    assert done.stderr.startswith("descriptor 2\nlog 2\nTraceback")


def test_a_log_record_does_not_keep_an_object_beyond_the_clean_up():
    finalizing_threads = []

    def test(_):
        argument = threading.Event()
        weakref.finalize(argument, lambda: finalizing_threads.append(threading.enumerate()))
        logging.getLogger("speaker").warning("text", extra={"event": argument})

    world.test(hosts=1, seeds=1)(test)()

    assert [[]] == finalizing_threads  # outside the simulation, the real threads would be listed


@world.test(hosts=1, seeds=2)
def test_threads_have_the_names_that_they_have_in_a_new_process(w):
    def main():
        with ThreadPoolExecutor() as pool:
            return threading.Thread().name, pool.submit(threading.current_thread).result().name

    assert ("Thread-1", "ThreadPoolExecutor-0_0") == w.hosts[0].run(main)


def test_the_first_import_of_a_package_does_not_change_later_random_numbers(tmp_path, monkeypatch):
    (installed := tmp_path / "site-packages").mkdir()
    (installed / "drawing.py").write_text("import os, random\nOWN = random.random(), os.urandom(8)")
    monkeypatch.syspath_prepend(installed)

    def main():
        return __import__("drawing").random.random(), os.urandom(8)

    first, second = (world.HostWorld(1).run(lambda w: w.hosts[0].run(main)) for _ in range(2))

    assert first == second
    assert set(first).isdisjoint(sys.modules["drawing"].OWN)


@world.test(hosts=1, seeds=1)
def test_capturing_a_record_neither_raises_nor_keeps_its_arguments(w):
    def main():
        log, argument = logging.getLogger("speaker"), threading.Event()
        log.warning("%d", "no number")
        log.warning("%s", argument)
        reference = weakref.ref(argument)
        del argument
        assert reference() is None

    w.hosts[0].run(main)


@pytest.mark.filterwarnings("always")
@world.test(hosts=1, seeds=2)
def test_each_run_can_send_its_warnings_to_the_log(w, caplog):
    def main():
        logging.captureWarnings(capture=True)
        warnings.warn("outdated", stacklevel=1)

    w.hosts[0].run(main)

    assert "outdated" in caplog.text
