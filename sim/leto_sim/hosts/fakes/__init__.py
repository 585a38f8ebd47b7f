"""Deterministic replacements for the system calls of simulated programs.

Each fake first checks whether a simulated program is calling, and calls the real function
otherwise. The fakes are in `clock`, `threads`, `sockets`, `descriptors`, `files`, `file_locks`,
`sqlite` with `sqlite_memory`, `imports`, `logs`, `machine` and `system`. `paths` watches changes to
directories, `permissions` checks the modes of files, `unhandled` reports the exceptions that Python
would only print, and `unsupported` rejects what cannot be simulated. `fake` has the wrappers, and
`patching` puts them in place. `statements` makes each SQL statement a point, and `file_objects`
does that for the methods of files. `older_files` keeps a search from changing real files, and
`hashes` gives sets a repeatable order.
"""

import gc
import random
import sys
import tempfile
import uuid
import weakref
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from typing import Any

from leto_sim.hosts.fakes import (
    clock,
    descriptors,
    file_locks,
    files,
    hashes,
    imports,
    logs,
    machine,
    older_files,
    paths,
    sockets,
    sqlite,
    statements,
    system,
    threads,
    unhandled,
    unsupported,
)
from leto_sim.hosts.fakes.fake import Fake
from leto_sim.hosts.fakes.patching import patch_everywhere, patch_methods
from leto_sim.hosts.native import on_symbol_loaded
from leto_sim.hosts.process import current_process

_MODULES = (
    clock,
    descriptors,
    file_locks,
    files,
    hashes,
    imports,
    logs,
    machine,
    paths,
    sockets,
    sqlite,
    statements,
    system,
    threads,
    unhandled,
    unsupported,
)
_METHODS = [patch for module in _MODULES for patch in module.METHODS]


class _Installed:
    is_active = False
    is_auditing = False


def _all_fakes() -> Sequence[Fake]:
    constant = [fake for module in _MODULES for fake in module.FAKES]
    return [*constant, *clock.stored_method_fakes(), *unsupported.extension_fakes()]


def _audit(
    event: str, arguments: Sequence[Any], is_finalizing: Callable[[], bool] = sys.is_finalizing
) -> None:
    """Handle the audit events of simulated programs. They reveal calls that have no fake."""
    if is_finalizing():  # a default argument, because Python clears the globals when it exits
        return
    if event in paths.EVENTS:
        older_files.before_event(event, arguments)
    elif event in unsupported.PROCESS_EVENTS:
        older_files.before_process()
    elif event == "mmap.__new__" and current_process():
        older_files.before_mapping(arguments[0], arguments[2])
    if (event in unsupported.REJECTED_EVENTS or event in paths.EVENTS) and (
        process := current_process()
    ):
        if event in unsupported.REJECTED_EVENTS:
            unsupported.reject_event(process, event)
        if process.disk is not None:
            paths.on_event(process, process.disk, event, arguments)
        elif not process.has_ended:
            paths.on_event_of_test(process, event, arguments)
    elif event == "ctypes.dlsym" and (process := current_process()) and not process.has_ended:
        on_symbol_loaded(process.kernel, arguments[1])


def watch_audit_events() -> None:
    """Handle audit events from now on, because an audit hook cannot be removed."""
    if not _Installed.is_auditing:
        _Installed.is_auditing = True
        sys.addaudithook(_audit)


@contextmanager
def install_fakes() -> Generator[None]:
    """Replace the real functions with fakes in all loaded code, for the duration of the block."""
    watch_audit_events()
    if _Installed.is_active:  # a nested call
        yield
        return
    _Installed.is_active = True
    try:
        with patch_everywhere(_all_fakes), system.simulated_uuids(), patch_methods(_METHODS):
            yield
    finally:
        _Installed.is_active = False


@contextmanager
def seeded_random(seed: int) -> Generator[None]:
    """Seed `random`, and reset the counters of `uuid` and `tempfile`, so that runs are repeatable.

    After the block, restore the state of `random` and the garbage collector's callbacks, and keep
    the finalizers of the programs' objects from running when Python exits.
    """
    state, gc_callbacks = random.getstate(), gc.callbacks[:]
    finalizers = vars(weakref.finalize)["_registry"]
    earlier_finalizers = set(finalizers)
    random.seed(seed)
    vars(uuid).update(_last_timestamp=None, _last_timestamp_v6=None, _last_timestamp_v7=None)
    vars(tempfile)["_name_sequence"] = None
    try:
        yield
    finally:
        random.setstate(state)
        gc.callbacks[:] = gc_callbacks
        for finalizer in finalizers.keys() - earlier_finalizers:
            finalizer.atexit = False
        vars(tempfile)["_name_sequence"] = None
