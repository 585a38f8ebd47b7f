"""Two threads rewrite the file of a pickle cache."""

from cachier import cachier

from leto_sim import check_class


class Program:
    workers = ("first", "second")

    def __init__(self):
        computed = self.computed = []

        @cachier(cache_dir="cache")
        def negate(number):
            computed.append(number)
            return -number

        self.negate = negate
        negate(0)

    def first(self):
        assert self.negate(1) == -1

    def second(self):
        assert self.negate(-1) == 1

    def state(self):
        return [self.negate(number) for number in (-1, 0, 1)], sorted(self.computed)

    def check(self):
        assert self.state() == ([1, 0, -1], [-1, 0, 1])


def check_the_class():
    check_class(Program, Program.workers, Program.state)
