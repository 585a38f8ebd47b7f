"""A machine of bytes, a ticket office: one version with a bug, and one without."""

from collections.abc import Callable

from leto.machine import StateMachine
from leto_sim import (
    CommandWorkload,
    MachineBroken,
    SimulatedResult,
    check_machine,
    simulate,
)

COMMANDS = [b"buy", b"return 1", b"return 2"]


class TicketOffice:
    """A state machine that sells seats and accepts returns."""

    def __init__(self) -> None:
        self.next_seat = 1
        self.returned: list[int] = []

    def apply(self, command: bytes) -> bytes:
        """Perform `buy` or `return <seat>`."""
        verb, _, seat = command.partition(b" ")
        if verb == b"buy":
            return b"seat %d" % self.sell()
        if verb == b"return" and seat.isdigit():
            return self.take_back(int(seat))
        return b"what?"

    def sell(self) -> int:
        """Sell a returned seat if there is one, otherwise the next new seat."""
        if self.returned:
            return self.returned.pop()
        self.next_seat += 1
        return self.next_seat - 1

    def take_back(self, seat: int) -> bytes:
        """Accept the return of a seat that was sold."""
        if seat < self.next_seat and seat not in self.returned:
            self.returned.append(seat)
            return b"thank you"
        return b"nobody has that seat"

    def snapshot(self) -> bytes:
        """Serialize the state, so that the log can be compacted."""
        return b"%d" % self.next_seat

    def restore(self, content: bytes) -> None:
        """Replace the state with that of a snapshot."""
        self.next_seat = int(content)


class BetterOffice(TicketOffice):
    """The ticket office without the bug."""

    def snapshot(self) -> bytes:
        """Serialize the next seat, followed by the returned seats in order."""
        return b" ".join(b"%d" % seat for seat in (self.next_seat, *self.returned))

    def restore(self, content: bytes) -> None:
        """Replace the state with that of a snapshot."""
        self.next_seat, *self.returned = map(int, content.split())


def seats_exist(office: TicketOffice) -> bool:
    """Check that an office has not accepted the return of an unsold seat."""
    return all(seat < office.next_seat for seat in office.returned)


def run(office: Callable[[], StateMachine], seed: int) -> SimulatedResult:
    """Simulate five nodes with a custom invariant."""
    return simulate(
        office,
        seed=seed,
        nodes=5,
        workload=CommandWorkload(commands=COMMANDS),
        invariants=[seats_exist],
    )


def main() -> None:
    """Print the report of the bug, and check the better office."""
    try:
        check_machine(TicketOffice, COMMANDS)
    except MachineBroken as broken:
        print(broken)
    print()
    report = check_machine(BetterOffice, COMMANDS)
    print(f"BetterOffice: {report.lists} lists of commands, {report.runs} clusters, no complaint")


if __name__ == "__main__":
    main()
