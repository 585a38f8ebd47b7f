"""Fakes that let a program set up its logging as in a new process.

The real process also contains pytest's handlers, and the loggers and handlers of other hosts and of
earlier runs. `isolation.settings` gives each program its own configuration of the loggers.
"""

import logging
import logging.config
import sys
import weakref
from typing import Any, Final

from leto_sim.hosts.fakes.fake import Function, fake_method, fakes_of, wrappers_of
from leto_sim.hosts.isolation.marshalling import is_private_module
from leto_sim.hosts.process import Process


def pytest_handlers() -> list[logging.Handler]:
    """Return the handlers with which pytest captures the log."""
    return [one for one in logging.root.handlers if type(one).__module__ == "_pytest.logging"]


def _ignore_pytest(process: Process, real: Function, *arguments: Any, **options: Any) -> Any:
    """Implement `basicConfig` and `hasHandlers`, to which logging would seem to be set up."""
    capturing = [] if process.modules is None else pytest_handlers()
    logging.root.handlers[:] = [one for one in logging.root.handlers if one not in capturing]
    try:
        return real(*arguments, **options)
    finally:
        logging.root.handlers.extend(capturing)


def _get_logger(process: Process, real: Function, manager: logging.Manager, name: str) -> Any:
    logger = real(manager, name)
    process.logger_names.add(name)
    return logger


def _disable_existing(process: Process, real: Function, names: list[str], *options: Any) -> None:
    """Implement `disable_existing_loggers`, for the loggers that would exist in a real process."""

    def exists(name: str) -> bool:
        package = name.partition(".")[0]
        is_shared = package in sys.modules and not is_private_module(package)
        return is_shared or name in process.logger_names

    real(names if process.modules is None else [*filter(exists, names)], *options)


def _register_handler(process: Process, handler: logging.Handler) -> None:
    process.log_handlers.append(weakref.ref(handler))


def _shut_down(process: Process, real: Function, *_arguments: Any, **_options: Any) -> None:
    """Implement `shutdown`, which `dictConfig` calls too, for the process's own handlers."""
    real(process.log_handlers)


FAKES: Final = [
    *wrappers_of(logging, {"basicConfig": _ignore_pytest}),
    *wrappers_of(logging.config, {"_handle_existing_loggers": _disable_existing}),
    *fakes_of(logging, {"_addHandlerRef": _register_handler}, needs_disk=True),
    *wrappers_of(logging, {"shutdown": _shut_down}, needs_disk=True),
]
METHODS: Final = [
    fake_method(logging.Manager, "getLogger", _get_logger),
    fake_method(logging.Logger, "hasHandlers", _ignore_pytest),
]
