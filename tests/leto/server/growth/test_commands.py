"""A command costs what its own work costs, however large the data is.

Each case of `commands.txt` runs on a node with small data, and on one with large data. Its cost
must be about the same on both, and must fit the number of elements that it has to examine.
"""

from itertools import count
from pathlib import Path

import attrs
import pytest

from benchmarks.support.extreme_requests import data_commands
from leto.kv import command_for
from tests.leto.server.growth.counted_node import CountedNode, least, to_request

pytestmark = [pytest.mark.extended, pytest.mark.plain]

SMALL, LARGE = 2_500, 15_000  # both are too large for one step
EXCEPTIONS = {
    "XREADGROUP GROUP g c COUNT 1 CLAIM 99999999 STREAMS X >": "no index orders entries by time",
    "SORT_RO S BY nosort LIMIT 0 5": "logged entries expect the members of a set to be sorted",
}
WITHOUT_CASE = {
    # They examine all keys. `test_bystanders.py` has KEYS.
    *["keys", "flushall", "flushdb", "holdexpiry"],
    # They have no keys, or only report an error unless the node evicts keys.
    *["memory|help", "memory|malloc-stats", "memory|purge", "object|help", "object|freq"],
    *["object|idletime", "xgroup|help", "xinfo|help"],
}
LINES_PER_ELEMENT, WORK_PER_ELEMENT = 100, 100
SCRIPT = "return redis.call(unpack(ARGV))"
FORMS = {
    "plain": lambda request: [request],
    "in a script": lambda request: [("EVAL", SCRIPT, 0, *request)],
    "under WATCH": lambda request: ["WATCH L H S Z X", "MULTI", request, "SET done 1", "EXEC"],
    "during a snapshot": lambda request: [request],
}


@attrs.frozen
class Case:
    command: str
    examined_count: int
    restore: list[str]


def read_cases():
    for line in Path(__file__).with_name("commands.txt").read_text("utf-8").splitlines():
        if line and not line.startswith("#"):
            command, examined, restore, *_ = map(str.strip, f"{line}||".split("|"))
            yield Case(command, int(examined or 10), restore.split(";") if restore else [])


CASES = list(read_cases())


def fill(node, size):
    members = [f"m{number}" for number in range(size)]
    node.fill("RPUSH L", zip([*members, *["a"] * 1_200]))
    node.fill("SADD S", zip(members))
    node.fill("HSET H", [(member, 1) for member in members])
    node.fill("HSETEX E EX 99999 FIELDS {count}", [(member, 1) for member in members])
    node.fill("ZADD Z", enumerate(members))
    node.load(f"SET k{number} 1 EX {9999 + number}" for number in range(size))
    node.load(f"XADD X {number + 1} a 1" for number in range(size))
    node.load(["COPY Z G", "GEOADD G 13 52 here", ("SET", "B", b"x" * (100_000 + 10 * size))])
    node.load(["SADD s m1 m2 x", "HSET h a 1", "PFADD p a", "XADD C 1 a 1", "XADD Q 1 a 1"])
    node.load(["XGROUP CREATE X g 0", "XGROUP CREATE X empty 0", "XGROUP CREATE C g 0"])
    node.load([f"XREADGROUP GROUP g c COUNT {size // 2} STREAMS X >"])
    node.load(f"XGROUP CREATECONSUMER C g c{number}" for number in range(size // 10))
    node.load(f"XGROUP CREATE Q g{number} 0" for number in range(size // 100))
    node.world.run(10)


class Subject:
    """A node with data of one size."""

    def __init__(self, size):
        self._node, self._size, self._rounds = CountedNode(), size, count()
        fill(self._node, size)
        self._dump = self._node.execute("DUMP k1")

    def cost_of(self, case, form):
        node, request = self._node, self._expand(case.command)
        snapshot = node.machine.freeze() if form == "during a snapshot" else None
        cost = node.cost_of(lambda: node.execute(*FORMS[form](request)))
        if snapshot is not None:
            snapshot.release()
        if case.restore:
            node.execute(*map(self._expand, case.restore))
        while node.machine.has_unfreed_values:
            node.execute("SET done 1")
        return cost

    def _expand(self, command):
        size, number = self._size, next(self._rounds)
        text = command.format(size=size, half=size // 2, round=number, many="a " * 1_200, dump="@")
        return [self._dump if word == b"@" else word for word in to_request(text)]


@pytest.fixture(scope="module")
def subjects():
    return Subject(SMALL), Subject(LARGE)


@pytest.fixture(scope="module")
def base_lines(subjects):
    """The cost of each form for a command that runs on the leader's fork and then in the log."""
    case = Case("SETBIT base 1 1", 1, [])
    return {form: least([subjects[0].cost_of(case, form) for _ in "abc"]).lines for form in FORMS}


def find_excess(subjects, case, form, base_lines):
    """Describe the counts that are too high. Repeat a case to rule out timers and bad luck."""
    small_costs, large_costs = [], []
    for _ in range(5):
        small_costs.append(subjects[0].cost_of(case, form))
        large_costs.append(subjects[1].cost_of(case, form))
        large = least(large_costs)
        # A copy-on-write copy of a collection has its own table of chunks.
        excess = large.excess_over(small_costs[-1], slack_bytes=LARGE)
        if large.lines > 2 * base_lines + LINES_PER_ELEMENT * case.examined_count:
            excess.append(f"{large.lines:,} lines for {case.examined_count} elements")
        if large.work > WORK_PER_ELEMENT * case.examined_count:
            excess.append(f"{large.work:,} units of work for {case.examined_count} elements")
        if not excess or large.lines > LARGE + 2 * small_costs[-1].lines:
            break
    return excess


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.command)
def test_a_command_costs_what_it_examines(subjects, base_lines, case):
    if case.command in EXCEPTIONS:
        assert find_excess(subjects, case, "plain", base_lines["plain"]), "it needs no exception"
        return

    excess = {form: find_excess(subjects, case, form, base_lines[form]) for form in FORMS}

    assert {} == {form: counts for form, counts in excess.items() if counts}


@pytest.mark.parametrize("command", ["MSET {pairs}", "MSETEX {count} {pairs} EX 99", "DEL {pairs}"])
def test_the_events_of_a_command_cost_the_same_for_each_of_its_keys(command):
    node = CountedNode()
    node.execute("CONFIG SET notify-keyspace-events KEA")

    def count_lines(key_count):
        pairs = " ".join(f"k{number} 1" for number in range(key_count))
        node.execute(f"MSET {pairs}")
        return node.cost_of(
            lambda: node.execute(command.format(count=key_count, pairs=pairs))
        ).lines

    assert count_lines(200) < 4.2 * count_lines(50)


def test_every_command_has_a_case():
    requests = [to_request(case.command) for case in CASES]
    tested = {command_for(request).subcommand_of(request).name for request in requests}

    assert WITHOUT_CASE == {command.name for command in data_commands()} - tested
