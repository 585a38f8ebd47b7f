"""The owner and a thief both take the last job."""

import threading


class Faulty:
    workers = ("own", "steal")

    def __init__(self):
        self.lock, self.top, self.bottom, self.done = threading.Lock(), 0, 6, []

    def size(self):
        return max(0, self.bottom - self.top)

    def pop(self):  # noqa: RET503
        if self.size():
            self.bottom -= 1
            return self.bottom

    def own(self):
        while (job := self.pop()) is not None:
            self.done.append(job)

    def steal(self):
        for _ in range(2):
            with self.lock:
                if self.size():
                    self.done.append(self.top)
                    self.top += 1

    def check(self):
        assert sorted(self.done) == list(range(6))


class Repaired(Faulty):
    def pop(self):
        with self.lock:
            return super().pop()
