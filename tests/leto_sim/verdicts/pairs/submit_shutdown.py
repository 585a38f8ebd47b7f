"""A job is queued behind the stop marker."""

import queue
import threading


class Faulty:
    workers = ("work", "submit", "shutdown")

    def __init__(self):
        self.jobs, self.lock, self.closed = queue.Queue(), threading.Lock(), False
        self.accepted, self.done = [], []

    def work(self):
        while (job := self.jobs.get()) is not None:
            self.done.append(job)

    def submit(self):
        if not self.closed:
            self.jobs.put("job")
            self.accepted.append("job")

    def shutdown(self):
        with self.lock:
            self.closed = True
            self.jobs.put(None)

    def check(self):
        assert self.done == self.accepted


class Repaired(Faulty):
    def submit(self):
        with self.lock:
            super().submit()
