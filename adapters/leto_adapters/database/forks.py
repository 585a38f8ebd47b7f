"""What happens to the node and the connections when their process forks.

A child inherits SQLite's record of the locks on the store, but not the locks. It would also keep
the node's port and the directory's lock. So before a fork, this process stops its nodes and closes
its stores. Afterwards, both processes open them again when they need them.

`subprocess` does not run these functions, unless it is given a `preexec_fn`.
"""

import os
import threading
from contextlib import ExitStack
from typing import Final

from leto_adapters.database.node.hosting import Host, Hosts, current_hosts
from leto_adapters.database.vfs import open_files

_RESTART_DELAY_S: Final = 1.0  # a server forks its workers one after the other


class _Fork(threading.local):
    """The fork that a thread is in."""

    hosts: Hosts

    def __init__(self) -> None:
        self.locks = ExitStack()
        self.stopped_hosts: list[Host] = []


_fork: Final = _Fork()


def _prepare() -> None:
    _fork.hosts = current_hosts()
    _fork.locks.enter_context(_fork.hosts.lock)  # no connection can be opened either
    _fork.stopped_hosts = _fork.hosts.started()
    for host in _fork.stopped_hosts:
        host.stop()
    for file in list(open_files.values()):
        _fork.locks.enter_context(file.snapshot.lock)
        file.snapshot.close()


def _resume_parent() -> None:
    with _fork.locks:
        for host in _fork.stopped_hosts:
            host.start(delay_s=_RESTART_DELAY_S)


def _resume_child() -> None:
    with _fork.locks:
        _fork.hosts.adopt()
        for file in list(open_files.values()):
            file.on_forked()


def register_fork_handlers() -> None:
    """Make forks safe. Call this once."""
    os.register_at_fork(
        before=_prepare, after_in_parent=_resume_parent, after_in_child=_resume_child
    )
