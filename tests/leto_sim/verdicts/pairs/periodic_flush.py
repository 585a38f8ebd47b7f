"""A thread flushes metrics every 100 ms, while requests arrive every 37 ms."""

import threading
import time


class Faulty:
    workers = ("flusher", "requests")

    def __init__(self):
        self.pending, self.sent, self.lock = [], [], threading.Lock()

    def flush(self):
        self.sent.extend(self.pending)
        self.pending.clear()

    def flusher(self):
        for _ in range(2):
            time.sleep(0.1)
            self.flush()

    def requests(self):
        for number in range(6):
            time.sleep(0.037)
            with self.lock:
                self.pending.append(number)

    def check(self):
        assert len(self.sent) + len(self.pending) == 6


class Repaired(Faulty):
    def flush(self):
        with self.lock:
            super().flush()
