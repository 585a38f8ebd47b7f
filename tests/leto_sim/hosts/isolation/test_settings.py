"""The logging settings of each program."""

import logging

import pytest

from leto_sim.hosts import HostWorld


class CountingLogger(logging.Logger):
    count = 0


def count_starts():
    logging.setLoggerClass(CountingLogger)
    logger = logging.getLogger("counting")
    logger.count += 1
    return logger.count


@pytest.mark.extended
@pytest.mark.xfail(
    reason="a logger of a program's own class, and its attributes, survive into later simulated"
    " runs; keep state outside the logger, or give each run's logger a new name",
    raises=AssertionError,
)
def test_a_logger_of_a_programs_own_class_is_new_in_each_run():
    try:
        counts = [HostWorld(1).run(lambda w: w.hosts[0].run(count_starts)) for _ in range(2)]
    finally:
        logging.setLoggerClass(logging.Logger)
        del logging.root.manager.loggerDict["counting"]

    assert [1, 1] == counts
