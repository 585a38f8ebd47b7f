"""A worker clears its event after it has drained the queue, and loses the last wake-up."""

import collections
import threading


class Faulty:
    workers = ("drain", "feed")

    def __init__(self):
        self.wake, self.jobs, self.done = threading.Event(), collections.deque(), []

    def drain(self):
        while len(self.done) < 3:
            self.wake.wait()
            while self.jobs:
                self.done.append(self.jobs.popleft())
            self.wake.clear()

    def feed(self):
        for job in range(3):
            self.jobs.append(job)
            self.wake.set()

    def check(self):
        assert self.done == [0, 1, 2]


class Repaired(Faulty):
    def drain(self):
        while len(self.done) < 3:
            self.wake.wait()
            self.wake.clear()
            while self.jobs:
                self.done.append(self.jobs.popleft())
