"""A refresh sets a cache to None for a moment."""


class Faulty:
    workers = ("lookup", "refresh")

    def __init__(self):
        self.cache = self.fetch()

    def fetch(self):
        return dict(flag=True)  # noqa: C408

    def lookup(self):
        if self.cache is None:
            self.cache = self.fetch()
        key = "FLAG".lower()
        assert self.cache[key]

    def refresh(self):
        self.cache = None
        self.cache = self.fetch()

    def check(self):
        pass


class Repaired(Faulty):
    def refresh(self):
        self.cache = self.fetch()
