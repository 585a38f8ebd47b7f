"""A module is disabled while it logs, and stays enabled."""

import setuptools  # noqa: F401 - provides distutils, which these releases import
from loguru import logger

from leto_sim import check_class


class Program:
    workers = ("log", "disable")

    def __init__(self):
        lines = self.lines = []
        logger.remove()
        logger.enable("")
        logger.add(lambda message: lines.append(str(message)), format="{message}")

    def log(self):
        logger.info("sold")

    def disable(self):
        logger.disable(__name__)

    def enable(self):
        logger.enable(__name__)

    def state(self):
        logger.info("last")
        return list(self.lines)

    def check(self):
        assert "last\n" not in self.state()


def check_the_class():
    check_class(Program, [*Program.workers, "enable"], Program.state)
