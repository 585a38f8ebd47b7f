"""The handling of forks, for connections and for a node that runs in a thread.

A child inherits SQLite's record of the locks on the store, but not the locks. So it closes all of
its readers of the store, and its sockets to the node, and opens them again when it needs them. The
parent's transactions and cursors continue.

For that, the child needs SQLite's global mutexes, which another thread of the parent may hold. So
the C extension takes them around each fork. Python code could not, because a thread that has the
interpreter lock may wait for one.

`subprocess` does not run these functions, unless it is given a `preexec_fn`. Nor does uWSGI, so
under that server each use of the database first checks whether the process is still the same.
"""

import os
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from leto_adapters.database.node.hosting import Host, Hosts, current_hosts
from leto_adapters.database.vfs import open_files

MAY_FORK_UNNOTICED: Final = "uwsgi" in sys.modules

_THREAD_EXIT_TIMEOUT_S: Final = 1.0
_POLL_INTERVAL_S: Final = 0.0002


class _Fork(threading.local):
    """The fork that a thread is in."""

    hosts: Hosts

    def __init__(self) -> None:
        self.locks = ExitStack()
        self.paused_hosts: list[Host] = []


class _Owner:
    """The process to which the hosts and the open files belong, under uWSGI."""

    lock = threading.RLock()
    pid: int
    hosts: Hosts


_fork: Final = _Fork()


def _prepare() -> None:
    notice_fork()
    _fork.hosts = current_hosts()
    _fork.locks.enter_context(_fork.hosts.lock)  # no connection can be opened either
    _fork.paused_hosts = _fork.hosts.started()
    thread_ids = _running_thread_ids()
    for host in _fork.paused_hosts:
        host.node.before_fork()
    _wait_for_exit(thread_ids - _running_thread_ids())
    for file in list(open_files.values()):
        _fork.locks.enter_context(file.snapshot.lock)
        file.snapshot.end_native_reads()  # they do not take that lock


def _running_thread_ids() -> set[int | None]:
    """Return the operating system's ids of Python's threads. Those of gevent share an id."""
    return {threading.get_native_id(), *(thread.native_id for thread in threading.enumerate())}


def _wait_for_exit(thread_ids: set[int | None]) -> None:
    """Wait until Linux has removed these threads, which is a little after `Thread.join` returns.

    Python warns about a fork if the operating system still counts another thread.
    """
    deadline = time.monotonic() + _THREAD_EXIT_TIMEOUT_S
    for thread_id in thread_ids:
        while Path(f"/proc/self/task/{thread_id}").exists() and time.monotonic() < deadline:
            time.sleep(_POLL_INTERVAL_S)


def _resume_parent() -> None:
    with _fork.locks:
        for host in _fork.paused_hosts:
            host.node.after_fork()


def _resume_child() -> None:
    with _fork.locks:
        # uWSGI can be configured to call this function, but not `_prepare`.
        _take_over(_Owner.hosts if MAY_FORK_UNNOTICED else _fork.hosts)


def _take_over(hosts: Hosts) -> None:
    hosts.adopt()
    for file in list(open_files.values()):
        file.on_forked()
    _Owner.pid = os.getpid()


def notice_fork() -> None:
    """Give up what belongs to the parent, if uWSGI has forked this process since the last call."""
    if MAY_FORK_UNNOTICED and _Owner.pid != os.getpid():
        with _Owner.lock:
            if _Owner.pid != os.getpid():
                _take_over(_Owner.hosts)


def _register_with_uwsgi(uwsgi: Any) -> None:  # noqa: ANN401 - a module that only that server has
    """Let even idle workers log the node's records, for which the master can have no thread."""
    other_hook = getattr(uwsgi, "post_fork_hook", lambda: None)

    def after_fork() -> None:
        notice_fork()
        for host in _Owner.hosts.started():
            host.start()
        other_hook()

    _Owner.pid, _Owner.hosts = os.getpid(), current_hosts()
    uwsgi.post_fork_hook = after_fork


def register_fork_handlers() -> None:
    """Make forks safe. Call this once."""
    os.register_at_fork(
        before=_prepare, after_in_parent=_resume_parent, after_in_child=_resume_child
    )
    if MAY_FORK_UNNOTICED:
        _register_with_uwsgi(sys.modules["uwsgi"])
