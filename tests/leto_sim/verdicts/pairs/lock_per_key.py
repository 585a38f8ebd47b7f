"""A lock for each key is removed while another thread waits for it, so a third gets a new one."""

import threading


class Faulty:
    workers = ("update",) * 3

    def __init__(self):
        self.guard, self.locks, self.values = threading.Lock(), {}, {}

    def forget(self):
        with self.guard:
            self.locks.pop("k", None)

    def update(self):
        with self.guard:
            lock = self.locks.setdefault("k", threading.Lock())
        with lock:
            old = self.values.get("k", 0)
            self.values["k"] = old + 1
        self.forget()

    def check(self):
        assert self.values["k"] == 3


class Repaired(Faulty):
    def forget(self):
        pass
