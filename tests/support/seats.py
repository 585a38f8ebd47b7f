"""Seat reservations that expire. A hold has a random id, and a ticket a code such as "T-1001"."""

from dataclasses import dataclass, replace
from uuid import UUID, uuid4

from leto.replicated import Machine, command


@dataclass(frozen=True)
class Hold:
    show: str
    seat: int
    until_ms: int
    ticket: str | None = None


@dataclass(frozen=True)
class Ticket:
    code: str
    hold: UUID
    is_refunded: bool = False


class Seats(Machine, effects=True):
    shows: dict[str, int]
    holds: dict[UUID, Hold]
    taken: dict[tuple[str, int], UUID]
    tickets: dict[str, Ticket]
    revenue: int = 0

    @command
    def add_show(self, show: str, seats: int) -> None:
        if show in self.shows or seats <= 0:
            raise ValueError("invalid show")
        self.shows[show] = seats

    @command
    def hold(self, show: str, seat: int) -> UUID:
        if seat not in range(self.shows[show]):
            raise ValueError("no such seat")
        if (old := self.taken.get((show, seat))) and not self.has_expired(self.holds[old]):
            raise ValueError("taken")
        self.taken[show, seat] = hold_id = uuid4()
        self.holds[hold_id] = Hold(show, seat, self.now_ms + 600_000)
        return hold_id

    @command
    def confirm(self, hold_id: UUID) -> Ticket:
        if self.has_expired(hold := self.holds[hold_id]):
            raise ValueError("expired")
        if hold.ticket is not None:
            return self.confirm_again(hold.ticket)
        code = f"T-{1001 + len(self.tickets)}"
        self.tickets[code] = Ticket(code, hold_id)
        self.holds[hold_id] = replace(hold, ticket=code)
        self.revenue += 40
        return self.tickets[code]

    @command
    def refund(self, code: str) -> None:
        if not self.is_refundable(ticket := self.tickets[code]):
            raise ValueError("already refunded")
        self.tickets[code] = replace(ticket, is_refunded=True)
        self.revenue -= 40
        if hold := self.holds.pop(ticket.hold, None):
            del self.taken[hold.show, hold.seat]

    @command
    def sweep(self) -> None:
        for hold_id, hold in list(self.holds.items()):
            if self.has_expired(hold):
                del self.holds[hold_id]
                self.free((hold.show, hold.seat), hold_id)

    def has_expired(self, hold):
        return hold.ticket is None and hold.until_ms <= self.now_ms

    def confirm_again(self, code):
        return self.tickets[code]

    def is_refundable(self, ticket):
        return not ticket.is_refunded

    def free(self, seat, hold_id):
        if self.taken.get(seat) == hold_id:
            del self.taken[seat]


class ChargesTwice(Seats):
    def confirm_again(self, code):
        self.revenue += 40
        return self.tickets[code]


class RefundsTwice(Seats):
    def is_refundable(self, ticket):
        return True


class SweepsNewHold(Seats):
    def free(self, seat, hold_id):
        self.taken.pop(seat, None)


def seats_are_consistent(cluster):
    for seats in (node.machine_as(Seats) for node in cluster.running):
        assert seats.revenue == 40 * sum(not each.is_refunded for each in seats.tickets.values())
        for hold_id, hold in seats.holds.items():
            assert seats.has_expired(hold) or seats.taken.get((hold.show, hold.seat)) == hold_id
