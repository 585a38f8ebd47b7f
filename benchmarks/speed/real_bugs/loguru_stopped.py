"""A message is written to a handler that another thread has stopped."""

import setuptools  # noqa: F401 - provides distutils, which these releases import
from loguru import logger

from leto_sim import check_class


class Sink:
    def __init__(self):
        self.events = []

    def write(self, _message):
        self.events.append("write")

    def stop(self):
        self.events.append("stop")


class Program:
    workers = ("log", "remove")

    def __init__(self):
        logger.remove()
        self.sink = Sink()
        self.handler = logger.add(self.sink)

    def log(self):
        logger.info("sold")

    def remove(self):
        logger.remove(self.handler)

    def check(self):
        assert self.sink.events[-1] == "stop"


def check_the_class():
    check_class(Program, Program.workers, lambda program: program.sink.events)
