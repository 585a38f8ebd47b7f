"""Measure the speed of services on simulated hosts, in simulated seconds per CPU second.

Each service runs on three hosts with all faults enabled, while a client uses it. The project
shows what size costs: it has 100 modules, 100 templates and 100 idle connections, and is restarted
in each run. Its memory should not grow with the number of runs.
"""

import asyncio
import resource
import sys
import tempfile
import time
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from pathlib import Path

import attrs

from benchmarks.support.report import parser, run, table
from leto_sim.hosts import HostWorld
from leto_sim.programs.output import RunOutput
from tests.support.services import SERVICES

WITHIN_S = 600
SEEDS = range(1, 4)
PROJECT_SIZE = 100
MODULE = """
from dataclasses import dataclass
from typing import Optional

CHOICES = {f"choice {number}": [number] for number in range(20)}

@dataclass
class Record:
    name: str = ""
""" + "".join(f"\ndef view_{n}(record: Optional[Record]):\n    return record\n" for n in range(30))
SERVER = """
import asyncio
from pathlib import Path

REQUESTS = {"pages": []}

async def handle(reader, writer):
    while line := await reader.readline():
        REQUESTS["pages"].append({"number": int(line)})
        writer.write(Path(__file__).with_name(f"{int(line)}.html").read_bytes())

async def serve():
    await (await asyncio.start_server(handle, "n1", 80)).serve_forever()
"""


@attrs.frozen(kw_only=True)
class Speeds:
    """The speed of each service, and the peak memory after each half of the project's runs."""

    speeds: tuple[tuple[str, float], ...]
    project_runs: int  # in each half
    peaks_mb: tuple[int, ...]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return the lines of a table."""
        rows = [(service, f"{speed:,.0f}") for service, speed in self.speeds]
        memory = [
            f"peak memory after {half * self.project_runs} runs of the project: {peak_mb} MB"
            for half, peak_mb in enumerate(self.peaks_mb, 1)
        ]
        return [*table(("", "simulated s/CPU s"), rows), *memory]


def simulate(service: str, seed: int, storm_s: float) -> float:
    """Run a service once, and return the simulated seconds."""
    world = HostWorld(seed=seed)
    with RunOutput(is_shown=False):
        world.run(lambda world: SERVICES[service](world, storm_s))
    return world.now_us / 1e6


def speed_of(service: str, storm_s: float) -> float:
    """Return a service's speed, after two short runs that import it and find what to patch."""
    for seed in range(2):
        simulate(service, seed, 0)
    began = time.process_time()
    return sum(simulate(service, seed, storm_s) for seed in SEEDS) / (time.process_time() - began)


def write_project(package: Path) -> None:
    """Write a package whose server imports all of its modules."""
    package.mkdir()
    for number in range(PROJECT_SIZE):
        (package / f"part_{number}.py").write_text(MODULE)
        (package / f"{number}.html").write_text("<p>text</p>" * 100 + "\n")
    imports = "".join(f"from . import part_{number}\n" for number in range(PROJECT_SIZE))
    (package / "__init__.py").write_text(imports + SERVER)


def simulate_project(package: Path, seed: int) -> float:
    """Request each page before and after a kill, and return the simulated seconds."""
    serve = import_module(package.name).serve

    async def test(world: HostWorld) -> None:
        world.hosts[0].copy_project(package.parent)
        for _ in range(2):
            world.hosts[0].start(serve)
            await asyncio.sleep(1)
            clients = [await asyncio.open_connection("n1", 80) for _ in range(PROJECT_SIZE)]
            for number, (reader, writer) in enumerate(clients):
                writer.write(b"%d\n" % number)
                await reader.readuntil()
                await asyncio.sleep(0.1)
            world.hosts[0].kill()

    world = HostWorld(1, seed=seed)
    world.run(test)
    return world.now_us / 1e6


def measure(*, project_runs: int, storm_s: float, services: Sequence[str]) -> Speeds:
    """Measure the project first, so that the peak memory is its own, and then the services."""
    with tempfile.TemporaryDirectory() as root:
        write_project(package := Path(root, "large_project"))
        sys.path.insert(0, root)
        began, simulated_s, peaks_mb = time.process_time(), 0.0, []
        for _ in range(2):
            simulated_s += sum(simulate_project(package, seed) for seed in range(project_runs))
            peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            peaks_mb.append(peak >> (20 if sys.platform == "darwin" else 10))
        project = "project", simulated_s / (time.process_time() - began)
    speeds = [(service, speed_of(service, storm_s)) for service in services]
    return Speeds(speeds=(project, *speeds), project_runs=project_runs, peaks_mb=tuple(peaks_mb))


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--runs",
        type=int,
        default=20,
        metavar="N",
        help="in each half of the project (default: 20)",
    )
    flags.add_argument(
        "--storm-seconds",
        type=float,
        default=20,
        metavar="S",
        help="of a service's run (default: 20)",
    )
    flags.add_argument(
        "--services", nargs="+", choices=SERVICES, default=[*SERVICES], help="only these"
    )
    given = flags.parse_args(arguments)
    measure_all = partial(
        measure, project_runs=given.runs, storm_s=given.storm_seconds, services=given.services
    )
    return run(measure_all, as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
