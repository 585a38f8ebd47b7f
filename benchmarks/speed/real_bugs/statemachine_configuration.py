"""A thread reads the active states while others send events, as the package's manual allows."""

from statemachine import State, StateChart

from leto_sim import check_class


class Light(StateChart):
    green = State(initial=True)
    yellow = State()
    red = State()
    cycle = green.to(yellow) | yellow.to(red) | red.to(green)


class Program:
    workers = ("send", "send", "read")

    def __init__(self):
        self.light = Light()

    def send(self):
        self.light.send("cycle")

    def read(self):
        list(self.light.configuration)  # it may be transient

    def state(self):
        return self.light.current_state_value, [one.id for one in self.light.configuration]

    def check(self):
        assert self.state() == ("red", ["red"])


def check_the_class():
    check_class(Program, ["send", "read"], Program.state)
