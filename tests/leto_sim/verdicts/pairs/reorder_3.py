"""Two setters write two fields, and a checker sees only one."""


class Faulty:
    workers = ("resize", "resize", "draw")

    def __init__(self):
        self.size = {"width": 0, "height": 0}

    def resize(self):
        self.size.update(width=4)
        self.size.update(height=3)

    def draw(self):
        assert tuple(self.size.values()) in [(0, 0), (4, 3)]

    def check(self):
        pass


class Repaired(Faulty):
    def resize(self):
        self.size = {"width": 4, "height": 3}
