"""Double-checked locking publishes an object before it is filled."""

import json
import threading


class Faulty:
    workers = ("use", "use")

    def __init__(self):
        self.lock, self.table = threading.Lock(), None

    def build(self):
        self.table = {}
        self.table.update(json.loads('{"a": 1}'))

    def use(self):
        if self.table is None:
            with self.lock:
                if self.table is None:
                    self.build()
        assert self.table["a"] == 1

    def check(self):
        pass


class Repaired(Faulty):
    def build(self):
        self.table = json.loads('{"a": 1}')
