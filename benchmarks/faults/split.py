"""Check that a split under load loses nothing, and measure the write capacity of two shards.

Six nodes hold 200,000 keys of every type. In each round, `leto split` turns them into two shards
while four clients write: redis-py's RedisCluster, ioredis's Cluster, BullMQ, and a plain redis-py
client at one node. The clients follow MOVED and retry nothing else, except that BullMQ's worker
retries after a broken connection. In every second round, the leader is killed during the split.
Afterwards each acknowledged write must exist exactly once, and the 200,000 keys must be unchanged.
This needs `npm ci --prefix tests/applications`.

With `--writes`, it instead measures the processor time of a SET with one shard and with two. From
that it calculates the throughput with one core per node, as `benchmarks.speed.forwarding` does.
"""

import json
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import attrs
import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry

from benchmarks.faults.queues import HERE, NODE_MODULES
from benchmarks.support.client import HOST, fields
from benchmarks.support.cluster import (
    READY_WITHIN_S,
    Cluster,
    Node,
    installed,
    scratch_directory,
    three_nodes,
    with_learners,
)
from benchmarks.support.processes import Failure, Program, wait_until
from benchmarks.support.report import middle, parser, run, seconds, table

WITHIN_S = 7200
LISTS = 64  # the number of lists that the clients push to
CALM_S = 2.0  # the duration of the load before and after the split
AT_ONCE = 1_000  # commands per pipeline
FORWARD, MOVED = ("-writes", "forward"), ("-writes", "moved")
EVERY_TYPE = (
    "SET {key} value",
    "SET {key} value PXAT 4102444800000",
    "HSET {key} field value",
    "RPUSH {key} first second",
    "SADD {key} member",
    "ZADD {key} 1.5 member",
    "XADD {key} 1-1 field value",
    "GEOADD {key} 13.4 52.5 Berlin",
    "SETBIT {key} 100 1",
)
# Errors that are expected when a leader is killed: a broken connection, or UNKNOWN.
IN_DOUBT = re.compile(r"UNKNOWN|[Cc]onnect|ECONN|EPIPE|[Ss]ocket|Stream isn't writeable")

Request = tuple[str, str, float]
"""A request's id, its outcome ("ok" or the error), and its latency in seconds."""


@attrs.frozen(kw_only=True)
class Round:
    """The measurements of one split."""

    was_killed: bool
    took_s: float
    acknowledged: int
    longest_s: float  # the highest latency of any request
    errors: dict[str, int]


@attrs.frozen(kw_only=True)
class Splits:
    """The results of all rounds."""

    keys: int
    rounds: list[Round]
    violations: list[str]

    def lines(self) -> Sequence[str]:
        """Format a row for each round, followed by the errors that the clients saw."""
        rows = [
            (
                "leader killed" if one.was_killed else "no fault",
                seconds(one.took_s),
                f"{one.acknowledged:,}",
                seconds(one.longest_s),
                str(sum(one.errors.values())),
            )
            for one in self.rounds
        ]
        header = (f"{self.keys:,} keys", "leto split", "writes", "longest request", "errors")
        errors = sum([Counter(one.errors) for one in self.rounds], Counter())
        return [*table(header, rows), *[f"{times} x {text}" for text, times in errors.items()]]


@contextmanager
def six_nodes(scratch: Path, leto: Path | None) -> Generator[tuple[Cluster, Cluster]]:
    """Run three voters and three learners, and yield them as two clusters."""
    with (
        three_nodes(scratch, *FORWARD, leto=leto) as old,
        with_learners(old, scratch, *FORWARD, count=3, leto=leto) as new,
    ):
        yield old, Cluster(new)


def split(old: Cluster, new: Cluster, *flags: str) -> None:
    """Run `leto split` as an operator would."""
    ports = ",".join([str(node.port) for node in old.nodes])
    names = [node.name for node in new.nodes]
    command = [sys.executable, "-m", "leto_adapters.command_line", "split", *names, "-a", ports]
    done = subprocess.run([*command, *flags], check=False, capture_output=True, text=True)
    if done.returncode:
        raise Failure(done.stderr)


# --- splits under load --------------------------------------------------------------------


def measure(parent: Path | None, *, rounds: int, keys: int, leto: Path | None) -> Splits:
    """Fill one cluster, and split a copy of it in each round."""
    result = Splits(keys=keys, rounds=[], violations=[])
    with scratch_directory(parent) as scratch, six_nodes(scratch, leto) as (old, new):
        nodes = [*old.nodes, *new.nodes]
        commands = [
            EVERY_TYPE[n % len(EVERY_TYPE)].format(key=f"key:{n}").split() for n in range(keys)
        ]
        list(_in_pipelines(old.leader, commands))
        before = _dumps(old.leader)
        for node in nodes:
            wait_until(
                f"{node.name} serves", lambda node=node: node.serves, timeout_s=READY_WITHIN_S
            )
            node.execute("SAVE")
        for node in nodes:
            node.program.stop()
            shutil.copytree(node.directory, scratch / f"{node.name}.before")
        for number in range(rounds):
            _start_again(old, new, scratch, is_killed=number % 2 == 1)
            one, violations = _split_under_load(old, new, scratch, number)
            after = {**_dumps(old.leader), **_dumps(new.leader)}
            if after != before:
                violations.append(f"{len(before.items() ^ after.items())} keys differ")
            result.rounds.append(one)
            result.violations.extend([f"round {number + 1}: {text}" for text in violations])
            print(f"round {number + 1}: {one}, {violations}", file=sys.stderr)
            for node in nodes:
                node.program.kill()
    return result


def _start_again(old: Cluster, new: Cluster, scratch: Path, *, is_killed: bool) -> None:
    """Restart all nodes with the data from before the first split.

    With `-writes moved`, Redis Cluster clients learn of the new shard. Only the plain client's node
    forwards, unless a leader will be killed: a forwarding node buffers writes during an election,
    whereas the others reply CLUSTERDOWN.
    """
    for node in (*old.nodes, *new.nodes):
        shutil.rmtree(node.directory)
        shutil.copytree(scratch / f"{node.name}.before", node.directory)
        command = list(node.program.command)
        at = command.index("-writes")
        command[at : at + 2] = FORWARD if is_killed or node is old.nodes[1] else MOVED
        node.program.command = command
        node.program.start()
    for node in (*old.nodes, *new.nodes):
        wait_until(f"{node.name} serves", lambda node=node: node.serves, timeout_s=READY_WITHIN_S)
    first = old.nodes[0]
    wait_until(
        f"{first.name} leads",
        lambda: old.leader.execute("RAFT", "TRANSFER", first.name) == "OK" and first.leads,
        timeout_s=READY_WITHIN_S,
    )


def _split_under_load(
    old: Cluster, new: Cluster, scratch: Path, number: int
) -> tuple[Round, list[str]]:
    is_killed = number % 2 == 1
    ports = [node.port for node in old.nodes]
    programs = [_start_javascript(kind, ports, scratch) for kind in ("ioredis", "bullmq")]
    stop = threading.Event()
    once = {"retry": Retry(NoBackoff(), 0), "socket_timeout": 10}
    clients = {
        "cluster": RedisCluster(startup_nodes=[ClusterNode(HOST, port) for port in ports], **once),
        "plain": redis.Redis(HOST, ports[1], **once),
    }
    try:
        with ThreadPoolExecutor(len(clients) + 1) as threads:
            try:
                pushing = [threads.submit(_push, *named, stop) for named in clients.items()]
                for program in programs:
                    wait_until(
                        "a first request",
                        lambda one=program: one.log.stat().st_size > 0,
                        timeout_s=60,
                    )
                time.sleep(CALM_S)
                killing = (
                    threads.submit(_kill_leader, old.nodes[0], number // 2, stop)
                    if is_killed
                    else None
                )
                began = time.monotonic()
                split(old, new, "--anyway")
                took_s = time.monotonic() - began
                time.sleep(CALM_S)
            finally:
                stop.set()
            if killing is not None and not killing.result():
                raise Failure("the split ended before the leader was killed")
            requests = [request for future in pushing for request in future.result()]
        lines = [line for program in programs for line in _lines_of(program)]
    finally:
        for program in programs:
            program.kill()
    requests += [tuple(line) for line in lines if line[0] != "done"]
    found = Counter([line[1] for line in lines if line[0] == "done"])
    pushed = [["LRANGE", f"list:{number}", 0, -1] for number in range(LISTS)]
    found.update([one.decode() for ids in _in_pipelines(old.nodes[1], pushed) for one in ids])
    return _check_round(requests, found, took_s, is_killed=is_killed)


def _check_round(
    requests: list[Request], found: Counter[str], took_s: float, *, is_killed: bool
) -> tuple[Round, list[str]]:
    """Summarize a round, and list its violations. `found` counts how often each id was stored."""
    errors = Counter(
        [re.sub(r"\d+", "N", outcome) for _, outcome, _ in requests if outcome != "ok"]
    )
    acknowledged = [id_ for id_, outcome, _ in requests if outcome == "ok"]
    violations = [f"{id_} is lost" for id_ in acknowledged if not found[id_]]
    violations += [f"{id_} was applied {times} times" for id_, times in found.items() if times > 1]
    violations += [
        f"a client saw: {text}" for text in errors if not (is_killed and IN_DOUBT.search(text))
    ]
    summary = Round(
        was_killed=is_killed,
        took_s=took_s,
        acknowledged=len(acknowledged),
        longest_s=max([took for _, _, took in requests]),
        errors=dict(errors),
    )
    return summary, violations


def _push(name: str, client: redis.Redis | RedisCluster, stop: threading.Event) -> list[Request]:
    requests: list[Request] = []
    with client:
        for number in count():
            id_, outcome, began = f"{name}-{number}", "ok", time.monotonic()
            try:
                client.rpush(f"list:{number % LISTS}", id_)
            except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
                outcome = f"{type(error).__name__}: {error}"
            requests.append((id_, outcome, time.monotonic() - began))
            if stop.wait(0.01 if outcome == "ok" else 0.1):
                break
    return requests


def _kill_leader(leader: Node, step: int, stop: threading.Event) -> bool:
    """Kill the leader up to 20 ms after the split begins; return False if stopped first."""
    with leader.client() as client:
        while not fields(client.call("INFO", "groups"))["division_waits_for"]:
            if stop.wait(0.001):
                return False
    time.sleep(step % 5 * 0.005)
    leader.program.kill()
    return True


def _start_javascript(kind: str, ports: Sequence[int], scratch: Path) -> Program:
    if shutil.which("node") is None or not NODE_MODULES.is_dir():
        raise Failure("ioredis and BullMQ need node, and npm ci --prefix tests/applications")
    command = [
        "node",
        str(HERE / "split.js"),
        str(NODE_MODULES),
        kind,
        ",".join(map(str, ports)),
    ]
    program = Program(name=kind, command=command, log=scratch / f"{kind}.log")
    program.log.unlink(missing_ok=True)
    program.start()
    return program


def _lines_of(program: Program) -> list[list]:
    """Stop a client, which first waits for its jobs; return what it has printed."""
    program.check_alive()
    program.process.terminate()
    wait_until(f"{program.name} ends", lambda: program.process.poll() is not None, timeout_s=120)
    if program.process.returncode:
        raise Failure(f"{program.name} has failed:\n{program.last_lines()}")
    return [json.loads(line) for line in program.log.read_text().splitlines() if line[:1] == "["]


def _in_pipelines(node: Node, commands: Sequence[Sequence[object]]) -> Iterator:
    with redis.Redis(HOST, node.port, retry=Retry(NoBackoff(), 0)) as client:
        for at in range(0, len(commands), AT_ONCE):
            pipeline = client.pipeline(transaction=False)
            for command in commands[at : at + AT_ONCE]:
                pipeline.execute_command(*command)
            yield from pipeline.execute()


def _dumps(leader: Node) -> dict[bytes, bytes]:
    """Return the DUMP of each preloaded key in a shard."""
    with redis.Redis(HOST, leader.port) as client:
        keys = list(client.scan_iter("key:*", count=10_000))
    return dict(zip(keys, _in_pipelines(leader, [["DUMP", key] for key in keys]), strict=True))


# --- write capacity of two shards --------------------------------------------------------------


@attrs.frozen(kw_only=True)
class Writes:
    """The SETs per second at which the busiest node needs a whole core: medians of all rounds."""

    one_shard: float
    two_shards: float
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format a row for one shard and a row for two."""
        rows = [
            (name, f"{per_s:,.0f}", f"{per_s / self.one_shard:.2f}")
            for name, per_s in (("one shard", self.one_shard), ("two shards", self.two_shards))
        ]
        return table(("50 clients at each leader", "capacity, SET/s", "vs one shard"), rows)


def measure_writes(parent: Path | None, *, rounds: int, leto: Path | None) -> Writes:
    """Measure an unsharded cluster and each shard of a split one alternately."""
    with (
        scratch_directory(parent) as first,
        scratch_directory(parent) as second,
        three_nodes(first, *FORWARD, leto=leto) as whole,
        six_nodes(second, leto) as (old, new),
    ):
        split(old, new, "--slot", "8192")
        asked = ((whole, "b"), (old, "b"), (new, "a"))
        in_turns = [[_bearable_per_s(*one) for one in asked] for _ in range(rounds)]
    one_shard, *of_two = map(middle, zip(*in_turns, strict=True))
    return Writes(one_shard=one_shard, two_shards=2 * min(of_two))  # the slower shard is the limit


def _bearable_per_s(shard: Cluster, tag: str, requests: int = 40_000) -> float:
    """Return the SETs per second that a shard's leader could serve on its own core.

    50 clients write keys with a hash tag that the shard owns. Shards are measured one at a time,
    because on separate machines they would not compete for processors.
    """
    command = [installed("redis-benchmark"), "-h", HOST, "-p", str(shard.leader.port), "-q"]
    command += ["-c", "50", "-n", str(requests), "-r", "100000"]
    command += ["SET", f"{{{tag}}}:__rand_int__", "x" * 64]
    before = [node.program.processor_s() for node in shard.nodes]
    subprocess.run(command, check=True, capture_output=True)
    used = [
        node.program.processor_s() - then for node, then in zip(shard.nodes, before, strict=True)
    ]
    return requests / max(used)


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--rounds", type=int, default=10, metavar="N", help="default: 10")
    flags.add_argument("--keys", type=int, default=200_000, metavar="N", help="default: 200000")
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this `leto` executable")
    flags.add_argument(
        "--writes", action="store_true", help="compare the write capacity of one and two shards"
    )
    arguments = flags.parse_args()
    common = {"rounds": arguments.rounds, "leto": arguments.leto}

    def measure_chosen() -> Writes | Splits:
        if arguments.writes:
            return measure_writes(arguments.directory, **common)
        return measure(arguments.directory, keys=arguments.keys, **common)

    return run(measure_chosen, as_json=arguments.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
