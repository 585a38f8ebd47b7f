"""A broadcast iterates over a dict while a subscriber joins."""


class Faulty:
    workers = ("broadcast", "subscribe")

    def __init__(self):
        self.boxes = {"a": [], "b": []}

    def broadcast(self):
        for box in self.boxes.values():
            box.append("news")

    def subscribe(self):
        self.boxes["c"] = []

    def check(self):
        assert self.boxes["a"]


class Repaired(Faulty):
    def broadcast(self):
        for box in self.boxes.copy().values():
            box.append("news")
