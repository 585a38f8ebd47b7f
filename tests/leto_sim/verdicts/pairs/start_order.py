"""The first of four threads is assumed to have run before the last."""

import threading


class Faulty:
    workers = ("load", "tick", "tick", "serve")

    def __init__(self):
        self.routes, self.ticks, self.loaded = None, [], threading.Event()

    def load(self):
        self.routes = dict(home="/")  # noqa: C408
        self.loaded.set()

    def tick(self):
        self.ticks.append(1)

    def serve(self):
        assert self.routes["home"]

    def check(self):
        pass


class Repaired(Faulty):
    def serve(self):
        self.loaded.wait()
        super().serve()
