"""A copy reads the length, and later the content, while a writer has erased it for a moment."""

import threading


class Faulty:
    workers = ("copy", "rewrite")

    def __init__(self):
        self.lock, self.chars = threading.RLock(), list("abc")

    def length(self):
        with self.lock:
            return len(self.chars)

    def first(self, count):
        with self.lock:
            assert count <= len(self.chars)
            return self.chars[:count]

    def copy(self):
        self.first(self.length())

    def rewrite(self):
        with self.lock:
            self.chars.clear()
        with self.lock:
            self.chars.extend("xyz")

    def check(self):
        pass


class Repaired(Faulty):
    def copy(self):
        with self.lock:
            super().copy()
