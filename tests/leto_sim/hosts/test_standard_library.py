"""Each function of Python's system modules has been considered, also those of the next Python.

If the first test names a function, decide what it does on a host. Give it a fake, reject it in
`fakes/unsupported.py`, or add it below with the reason why it needs neither.
"""

import asyncio
import errno
import fcntl
import os
import random
import select
import signal
import socket
import sys
import threading
import time
import uuid
from pathlib import Path
from types import SimpleNamespace

import pytest

from leto_sim.hosts import HostWorld, OutsideTheWorld
from leto_sim.hosts.fakes import descriptors, files, install_fakes, paths
from leto_sim.hosts.fakes.fake import Fake
from leto_sim.hosts.process import current_process

WITHOUT_A_FAKE = {
    os: {
        "simulated through its audit event": """chmod chown fchmod fchown ftruncate lchmod lchown
            link mkdir remove removexattr rename replace rmdir setxattr symlink truncate unlink""",
        "rejected through its audit event": """execl execle execlp execlpe execv execve execvp
            execvpe fork forkpty popen posix_spawn posix_spawnp spawnl spawnle spawnlp spawnlpe
            spawnv spawnve spawnvp spawnvpe system""",
        "built on simulated functions": "fdopen fwalk makedirs removedirs renames walk",
        "only computes": """WCOREDUMP WEXITSTATUS WIFCONTINUED WIFEXITED WIFSIGNALED WIFSTOPPED
            WSTOPSIG WTERMSIG fsdecode fsencode fspath major makedev minor strerror
            waitstatus_to_exitcode""",
        "uses what each process has for itself": """fchdir get_exec_path getcwd getcwdb getenv
            getenvb putenv reload_environ unsetenv""",
        "only reads a constant of the machine": """confstr ctermid device_encoding fpathconf
            get_terminal_size getegid geteuid getgid getgrouplist getgroups getlogin getpgid getpgrp
            getppid getpriority getresgid getresuid getsid getuid sched_get_priority_max
            sched_get_priority_min sched_getparam sched_getscheduler sched_rr_get_interval uname""",
        "needs a descriptor from a rejected function": """grantpt ptsname tcgetpgrp timerfd_gettime
            timerfd_gettime_ns timerfd_settime timerfd_settime_ns ttyname unlockpt""",
        "affects nothing outside the run": """eventfd_write memfd_create pidfd_open posix_fadvise
            register_at_fork""",
        "undone after the run": "umask",
    },
    random: {
        "uses the seeded generator": """betavariate binomialvariate choice choices expovariate
            gammavariate gauss getrandbits getstate lognormvariate main normalvariate paretovariate
            randbytes randint random randrange sample setstate shuffle triangular uniform
            vonmisesvariate weibullvariate""",
    },
    select: {},
    signal: {
        "only computes": "default_int_handler strsignal valid_signals",
        "concerns real signals, which no program gets": "pthread_sigmask sigpending",
    },
    socket: {
        "built on simulated functions": """create_connection create_server fromfd getaddrinfo
            getfqdn has_dualstack_ipv6 recv_fds send_fds""",
        "only computes": """CMSG_LEN CMSG_SPACE htonl htons inet_aton inet_ntoa inet_ntop inet_pton
            ntohl ntohs""",
        "uses what each process has for itself": "getdefaulttimeout setdefaulttimeout",
        "only reads a constant of the machine": """getprotobyname getservbyname getservbyport
            if_indextoname if_nameindex if_nametoindex""",
    },
    threading: {
        "built on simulated functions": "activeCount concurrent_tee synchronized_iterator",
        "concerns the real thread behind a simulated one": """currentThread current_thread get_ident
            get_native_id getprofile gettrace setprofile setprofile_all_threads settrace
            settrace_all_threads stack_size""",
        "replaced in each run": "excepthook",
    },
    time: {
        "only computes": "mktime strptime",
        "only reads a constant of the machine": "clock_getres get_clock_info pthread_getcpuclockid",
        "uses what each process has for itself": "tzset",
    },
    uuid: {
        "built on simulated functions": "getnode main uuid1 uuid4 uuid6 uuid7 uuid8",
        "only computes": "uuid3 uuid5",
    },
}


def run(main, *arguments):
    return HostWorld(1).run(lambda w: w.hosts[0].run(main, *arguments))


@pytest.mark.skipif(sys.platform != "linux", reason="the lists are those of Linux")
@pytest.mark.parametrize("module", WITHOUT_A_FAKE, ids=lambda module: module.__name__)
def test_each_function_is_simulated_rejected_or_named_as_harmless(module):
    named = " ".join(WITHOUT_A_FAKE[module].values()).split()

    with install_fakes():
        real = [
            name
            for name, value in vars(module).items()
            if callable(value) and not isinstance(value, type | Fake) and not name.startswith("_")
        ]

    assert [] == sorted(set(real) - set(named))


@pytest.mark.parametrize("kind", ["usual", "eager", "direct"])
def test_a_crashed_task_fails_the_test_however_it_was_created(kind):
    async def work():
        await asyncio.sleep(0.1)
        return {}["price"]

    async def main():
        loop = asyncio.get_running_loop()
        loop.set_task_factory(asyncio.eager_task_factory if kind == "eager" else None)
        loop.kept = asyncio.Task(work()) if kind == "direct" else loop.create_task(work())
        await asyncio.sleep(1)

    with pytest.raises(KeyError, match="price"):
        run(main)


def test_a_uuid_has_the_time_of_its_own_host():
    def test(w):
        fast, right = w.hosts
        fast.jump_clock(3600)
        fast.run(uuid.uuid7)
        return right.run(lambda: uuid.uuid7().time / 1000 - time.time())

    assert abs(HostWorld(2).run(test)) < 1


def test_a_program_changes_no_setting_of_another_host_or_of_pytest():
    def read_settings():
        umask = os.umask(0)
        os.umask(umask)
        return socket.getdefaulttimeout(), os.getpriority(os.PRIO_PROCESS, 0), os.getpgrp(), umask

    def change_settings():
        socket.setdefaulttimeout(7)
        os.nice(1)
        os.setsid()
        os.umask(0o017)

    def test(w):
        w.hosts[0].run(change_settings)
        return w.hosts[1].run(read_settings)

    before = read_settings()

    assert before[:3] == HostWorld(2).run(test)[:3]
    assert before == read_settings()


def test_a_program_has_no_children_and_no_real_times():
    def main():
        with pytest.raises(ChildProcessError):
            os.wait()
        began = os.times()
        time.sleep(60)
        return round(os.times().elapsed - began.elapsed), os.getloadavg()

    assert (60, (0, 0, 0)) == run(main)


def test_readinto_reads_from_a_socket():
    def main():
        (sender, receiver), buffer = socket.socketpair(), bytearray(2)
        sender.send(b"x")
        return os.readinto(receiver.fileno(), buffer), buffer

    assert (1, b"x\0") == run(main)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these calls")
def test_a_timerfd_and_attributes_of_other_files_are_rejected(tmp_path):
    with pytest.raises(OutsideTheWorld, match="timerfd_create"):
        run(lambda: os.timerfd_create(time.CLOCK_MONOTONIC))
    with pytest.raises(OutsideTheWorld, match=f"a change to {tmp_path}"):
        run(lambda: os.setxattr(tmp_path, "user.mark", b""))


@pytest.mark.skipif(not hasattr(fcntl, "FICLONE"), reason="only Linux has this request")
def test_a_file_is_copied_by_writes_even_if_the_file_system_could_clone_it(monkeypatch):
    (ioctl,) = (fake for fake in descriptors.FAKES if fake.__name__ == "ioctl")

    def main():
        with Path("a").open("w") as source, Path("b").open("w") as target:
            fcntl.ioctl(target, fcntl.FICLONE, source.fileno())

    with install_fakes(), monkeypatch.context() as patch:
        patch.setattr(ioctl, "real", lambda *_: 0)  # as on btrfs
        with pytest.raises(OSError, match=os.strerror(errno.EOPNOTSUPP)):
            run(main)


def test_statx_has_the_times_of_stat():
    def real_statx(*_arguments, **_options):  # not every build of Python has it
        return SimpleNamespace(stx_mtime=0.0, stx_size=1)

    def main():
        Path("file").write_text("x")
        status = files._ExtendedStatus(current_process(), real_statx, "file", 0)
        return round(time.time() - status.stx_mtime), status.stx_nlink, status.stx_size

    assert (0, 1, 1) == run(main)


@pytest.mark.parametrize("is_on_host", [False, True])
def test_a_python_that_hides_sqlite_gets_an_error_that_names_the_compiler(monkeypatch, is_on_host):
    sqlite3 = pytest.importorskip("sqlite3")
    monkeypatch.setattr(paths, "is_sqlite_simulated", lambda: False)

    def connect():
        sqlite3.connect(":memory:").close()

    with pytest.raises(OutsideTheWorld, match="install a C compiler"):
        HostWorld(1).run(lambda w: w.hosts[0].run(connect) if is_on_host else connect())
