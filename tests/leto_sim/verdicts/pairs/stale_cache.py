"""A reader fills the cache with a value that a writer replaces 20 ms later."""

import threading
import time


class Faulty:
    workers = ("read", "write")

    def __init__(self):
        self.database, self.cache, self.lock = {"k": 1}, {}, threading.Lock()

    def fill(self):
        value = self.database.get("k")
        self.cache["k"] = value

    def read(self):
        time.sleep(0.01)
        self.fill()

    def write(self):
        time.sleep(0.03)
        with self.lock:
            self.database["k"] = 2
            self.cache.pop("k", None)

    def check(self):
        assert self.cache.get("k", 2) == 2


class Repaired(Faulty):
    def fill(self):
        with self.lock:
            super().fill()
