"""Two threads feed the two sources of a zip."""

import rx
from rx.subject import Subject

from leto_sim import check_class


class Program:
    workers = ("send_left", "send_right")

    def __init__(self):
        self.left, self.right, self.seen = Subject(), Subject(), []
        rx.zip(self.left, self.right).subscribe(self.seen.append, self.seen.append)

    def send_left(self):
        self.left.on_next("a")
        self.left.on_next("b")

    def send_right(self):
        self.right.on_next(1)
        self.right.on_next(2)

    def check(self):
        assert self.seen == [("a", 1), ("b", 2)]


def check_the_class():
    same_source = [(name, name) for name in Program.workers]  # Rx forbids that
    check_class(Program, Program.workers, lambda program: program.seen, accept=same_source)
