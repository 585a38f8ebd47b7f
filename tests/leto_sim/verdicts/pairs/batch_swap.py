"""Every 25th record flushes a batch outside the lock, which loses a record that arrives then."""

import threading


class Faulty:
    workers = ("emit", "emit")

    def __init__(self):
        self.lock, self.batch, self.sent = threading.RLock(), [], []

    def record(self, item):
        with self.lock:
            self.batch.append(item)
            full = len(self.batch) == 25
        if full:
            self.sent.extend(self.batch)
            self.batch.clear()

    def emit(self):
        for item in range(20):
            self.record(item)

    def check(self):
        assert len(self.sent) + len(self.batch) == 40


class Repaired(Faulty):
    def record(self, item):
        with self.lock:
            super().record(item)
