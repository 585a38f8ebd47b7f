"""A node that counts what its turns cost, without reading a clock."""

import sys
import tracemalloc
from itertools import chain

import attrs

from leto.resp import ErrorReply, Push, encode_request
from leto.steps import iter_chunks
from tests.leto.server.conftest import World


@attrs.define
class Cost:
    """The counts of one job. They do not include loops in C that allocate nothing."""

    lines: int = 0  # executed lines of Python
    turns: int = 0
    work: int = 0  # charged to the meter
    peak_bytes: int = 0  # allocated in one turn
    longest_turn_lines: int = 0

    def excess_over(self, small, *, slack_bytes=0):
        """Describe each count that exceeds the one of `small` by more than logarithmic growth."""
        slack = Cost(400, 1, 200, 10_000 + slack_bytes, 400)
        return [
            f"{name}: {getattr(small, name):,} -> {count:,}"
            for name, count in attrs.asdict(self).items()
            if count > 1.2 * getattr(small, name) + getattr(slack, name)
        ]


def least(costs):
    """Return the minimum of each count, which leaves out timers that have fired meanwhile."""
    return Cost(*map(min, zip(*map(attrs.astuple, costs), strict=True)))


def to_request(command):
    words = command.split() if isinstance(command, str) else command
    return tuple(word if isinstance(word, bytes) else str(word).encode() for word in words)


def has_error(reply):
    return isinstance(reply, ErrorReply) or (type(reply) is tuple and any(map(has_error, reply)))


class CountedNode:
    """A cluster of one node, and a client."""

    def __init__(self):
        self.world = World()
        self._node = self.world.founded()
        self.machine = self._node.server.status.machine
        self._client = self.world.client(self._node)
        self.execute("SET started 1")

    def connect(self, *commands):
        """Return a new client that has sent these commands."""
        client = self.world.client(self._node)
        self._send(client, commands)
        return client

    def execute(self, *commands, client=None, may_fail=False):
        """Send a pipeline, and return its last reply."""
        client, replies = client or self._client, []
        self._send(client, commands)
        for _ in range(1_000):
            replies += [reply for reply in client.received() if not isinstance(reply, Push)]
            if len(replies) >= len(commands):
                assert may_fail or not has_error(tuple(replies)), replies
                return replies[-1]
            self.world.run(1)
        raise AssertionError(f"no reply to {commands}")

    def _send(self, client, commands):
        client.send_raw(b"".join(encode_request(to_request(command)) for command in commands))

    def load(self, commands):
        """Apply commands directly to the state machine, which is faster than through the log."""
        for command in commands:
            reply = self.machine.apply(to_request(command), self.machine.stamp_ms)
            assert not has_error(reply), reply
        self.execute("SELECT 2", "SET loaded 1", "SELECT 0")  # so that the node notices the changes

    def fill(self, command, elements):
        """Load `command` with many elements. `{count}` stands for the number in one request."""
        self.load(
            (*command.format(count=len(chunk)).split(), *chain.from_iterable(chunk))
            for chunk in iter_chunks(elements, 500)
        )

    def submit(self, request):
        """Put a control command into the log, as the node itself does."""
        self._node.log.batches.submit([request], lambda _reply: None, may_grow=False)
        self.execute("SET submitted 1")

    def skip_time(self, duration_ms):
        """Let time pass without a turn, so that the next request is in the first entry after it."""
        self.world.now_us += 1_000 * duration_ms
        self.world.unix_ms += duration_ms

    def cost_of(self, job, *, counts_memory=True):
        """Call `job`, and return what the node's turns have cost meanwhile."""
        cost, server, old_work = Cost(), self._node.server, self.machine.meter.work_done
        handle_all, old_trace = server.handle_all, sys.gettrace()

        lines = bytearray()  # one byte for each; a counter would allocate, which tracemalloc slows

        def count_line(_frame, _event, _argument):
            lines.append(0)
            return count_line

        def counted_turn(*arguments):
            lines.clear()
            if counts_memory:
                tracemalloc.start()
            sys.settrace(count_line)
            try:
                return handle_all(*arguments)
            finally:
                sys.settrace(old_trace)
                cost.peak_bytes = max(cost.peak_bytes, tracemalloc.get_traced_memory()[1])
                tracemalloc.stop()
                cost.turns, cost.lines = cost.turns + 1, cost.lines + len(lines)
                cost.longest_turn_lines = max(cost.longest_turn_lines, len(lines))

        server.handle_all = counted_turn
        try:
            job()
        finally:
            del server.handle_all
        cost.work = self.machine.meter.work_done - old_work
        return cost
