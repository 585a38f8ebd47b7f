"""The settings of a process that a simulated program changes for itself alone."""

import logging
import os
import sys
from collections.abc import Mapping
from typing import Any, Final


class Settings:
    """Environment, search path and logging, as they are when this is made."""

    def __init__(self) -> None:
        self.environment = dict(_raw_environment())
        self.path = sys.path[:]
        self.disabled = logging.root.manager.disable
        self.loggers = {
            one: (one.level, one.propagate, one.disabled, one.handlers[:], one.filters[:])
            for one in (logging.root, *logging.root.manager.loggerDict.values())
            if isinstance(one, logging.Logger)
            and (one.handlers or one.level or one.filters or one.disabled or not one.propagate)
        }

    def restore(self, now: "Settings") -> None:
        """Changes what differs from the settings that are in force now."""
        if now.environment != self.environment:
            wanted = {os.fsdecode(key): os.fsdecode(one) for key, one in self.environment.items()}
            for name in os.environ.keys() - wanted.keys():
                del os.environ[name]
            os.environ.update(wanted)
        sys.path[:] = self.path
        logging.root.manager.disable = self.disabled
        if now.loggers != self.loggers:
            for logger in {**now.loggers, **self.loggers}:
                level, logger.propagate, logger.disabled, handlers, filters = self.loggers.get(
                    logger, _NEW_LOGGER
                )
                logger.handlers[:], logger.filters[:] = handlers, filters
                logger.setLevel(level)


_NEW_LOGGER: Final = (logging.NOTSET, True, False, (), ())


def _raw_environment() -> Mapping[Any, Any]:
    """Without the copy that `os.environ` makes of each word."""
    data: Mapping[Any, Any] = vars(os.environ)["_data"]
    return data
