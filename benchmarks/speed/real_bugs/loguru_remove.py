"""A handler is removed while other threads log, and add another one."""

from loguru import logger

from leto_sim import check_class


class Program:
    workers = ("log", "add", "remove")

    def __init__(self):
        self.lines = []
        logger.remove()
        logger.add(self.lines.append, format="{message}")
        self.removable = logger.add(lambda _: None)

    def log(self):
        logger.info("sold")

    def add(self):
        logger.add(lambda _: None)

    def remove(self):
        logger.remove(self.removable)

    def state(self):
        return list(map(str, self.lines))

    def check(self):
        assert self.state() == ["sold\n"]


def check_the_class():
    check_class(Program, Program.workers, Program.state)
