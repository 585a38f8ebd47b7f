"""Two threads run 5,000 innocent lines each, and then add their results without a lock."""

import threading


class Faulty:
    workers = ("job", "job")

    def __init__(self):
        self.totals, self.lock = {}, threading.Lock()

    def job(self):
        count = 0
        for number in range(1700):
            word = str(number)
            count += len(word) > 0
        self.report(count)

    def report(self, count):
        old = self.totals.get("words", 0)
        self.totals["words"] = old + count

    def check(self):
        assert self.totals["words"] == 3400


class Repaired(Faulty):
    def report(self, count):
        with self.lock:
            super().report(count)
