"""Two readers of one `ReadWriteLock` begin a SQLite transaction within another."""

from filelock import ReadWriteLock

from leto_sim import check_class


class Program:
    workers = ("read", "read")

    def __init__(self):
        self.lock = ReadWriteLock("lock.db", is_singleton=False)

    def read(self):
        with self.lock.read_lock():
            pass

    def check(self):
        """Do nothing, because the bug raises an error in a worker."""


def check_the_class():
    def read(lock):
        with lock.read_lock():
            pass

    check_class(lambda: Program().lock, [read], read)
