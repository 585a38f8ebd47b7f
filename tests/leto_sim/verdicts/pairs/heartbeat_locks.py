"""An error callback in the 13th poll inverts two locks."""

import threading


class Faulty:
    workers = ("consume", "heartbeat")

    def __init__(self):
        self.client, self.group = threading.RLock(), threading.RLock()
        self.sent, self.errors = [], 0

    def on_error(self):
        with self.group:
            self.errors += 1

    def consume(self):
        for offset in range(20):
            with self.client:
                self.sent.append(("fetch", offset))
                if offset == 12:
                    self.on_error()

    def heartbeat(self):
        for beat in range(3):
            with self.group, self.client:
                self.sent.append(("beat", beat))

    def check(self):
        assert len(self.sent) == 23


class Repaired(Faulty):
    def heartbeat(self):
        for beat in range(3):
            with self.client, self.group:
                self.sent.append(("beat", beat))
