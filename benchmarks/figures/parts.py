"""The benchmarks that the figures come from, their sizes, and their saved results."""

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import attrs

from benchmarks.figures.installation import FRONTRUN, POSTGRES, RELEASES
from benchmarks.speed.search import BUDGET_S, REAL_BUGS

COMPILED, PLAIN = "Leto", "Leto, not compiled"
# The benchmarks' labels of the cases that are published, and the labels of their rows.
COMMANDS: Final = {
    "`SET`": "`SET`",
    "`GET`": "`GET`",
    "`GET`, one client": "`GET`, one client",
    "`GET`, one client, `-reads lease`": "the same, with leases",
    "rate limiter, `EVALSHA`": "a rate limiter in Lua",
    "BullMQ job": "a BullMQ job",
}
DATABASE_CASES: Final = {
    "cold scan": "cold scan of 200,000 rows",
    "1 writer, transactions": "1 writer, transactions",
    "1 writer, transactions, 2 ms": "the same, with a round trip of 2 ms",
    "24 writers, statements": "24 writers, statements",
    "24 transactions, different pages": "24 writers, transactions on different pages",
    "24 transactions, one row": "24 writers, transactions on one row",
}
SERVICES: Final = {
    "web servers": "web servers",
    "leto": "the `leto` server",
    "replicate": "a replicated object",
}
_BUGS_IN_TRIAL: Final = 3


@attrs.frozen
class Part:
    """A benchmark with its arguments.

    A violated guarantee discards its result, unless the figures themselves show the violation.
    """

    module: str  # below `benchmarks`
    arguments: list[str]
    shows_violations: bool = False

    @property
    def name(self) -> str:
        """The name of the benchmark, without its package."""
        return self.module.rpartition(".")[2]


def list_parts(compiled: Path, plain: Path, *, is_trial: bool) -> list[Part]:
    """Return all parts, given the two `leto` programs. A trial has the smallest useful sizes."""

    def part(module: str, size: str, trial_size: str, *arguments: str) -> Part:
        return Part(module, [*(trial_size if is_trial else size).split(), *arguments])

    both = f"--leto={COMPILED}={compiled}", f"--leto={PLAIN}={plain}"
    database = f"--postgres={POSTGRES}", _only([*DATABASE_CASES])
    bugs = [*REAL_BUGS][:_BUGS_IN_TRIAL] if is_trial else REAL_BUGS
    search = [
        f"--frontrun={FRONTRUN}",
        f"--releases={RELEASES}",
        f"--seconds={1 if is_trial else BUDGET_S}",
        "--pairs",
        *bugs,
    ]
    return [
        part("speed.throughput", "--rounds 5", "--rounds 2 --scale 0.01", "--require-etcd"),
        part(
            "speed.commands", "--rounds 5", "--rounds 2 --requests 300", *both, _only([*COMMANDS])
        ),
        part("speed.memory", "--elements 150000", "--elements 2000"),
        part("speed.gaps", "--kills 20 --stops 10 --freezes 10", "--kills 2 --stops 1 --freezes 1"),
        part("faults.clients", "--times 10", "--times 1", "--node-modules=tests/applications"),
        part("speed.sessions", "--sessions 1000000", "--sessions 5000"),
        part("speed.restart", "--rounds 3", "--rounds 2 --sessions 5000 --jobs 1000"),
        part("speed.database_peers", "--runs 5 --seconds 2", "--runs 1 --seconds 0.1", *database),
        part("speed.replicated_calls", "--rounds 7", "--rounds 2"),
        part("speed.hosts", "--runs 20", "--runs 1 --storm-seconds 1", "--services", *SERVICES),
        Part("speed.search", search, shows_violations=True),
    ]


def _only(labels: Sequence[str]) -> str:
    return f"--only=^({'|'.join(map(re.escape, labels))})$"


@attrs.frozen(kw_only=True)
class Measurement:
    """A part's result, as its benchmark prints it with `--json`, and when it was measured."""

    commit: str
    date: str
    result: dict[str, Any]


@attrs.frozen
class SavedResults:
    """The measurements of one wheel, so that an interrupted run can continue.

    A measurement counts only while its part's arguments and the `conditions` stay the same.
    """

    folder: Path
    conditions: dict[str, Any]  # the machine, the disk and the peers

    def load(self, part: Part) -> Measurement | None:
        """Return a part's measurement, or None if it must be measured."""
        if not self._file(part).exists():
            return None
        saved = json.loads(self._file(part).read_text())
        return Measurement(**saved["measurement"]) if saved["key"] == self._key(part) else None

    def save(self, part: Part, measurement: Measurement) -> None:
        """Save a part's measurement, either completely or not at all."""
        self.folder.mkdir(parents=True, exist_ok=True)
        saved = {"key": self._key(part), "measurement": attrs.asdict(measurement)}
        unfinished = self._file(part).with_suffix(".tmp")
        unfinished.write_text(json.dumps(saved, indent=2))
        unfinished.replace(self._file(part))

    def discard(self, part: Part) -> None:
        """Delete a part's measurement, if it has one."""
        self._file(part).unlink(missing_ok=True)

    def _file(self, part: Part) -> Path:
        return self.folder / f"{part.name}.json"

    def _key(self, part: Part) -> dict[str, Any]:
        return self.conditions | {"arguments": part.arguments}
