"""Faulty programs with their repairs, for the table of verdicts and `benchmarks.speed.search`.

A pair is a module. It has the classes `Faulty` and `Repaired`, whose `workers` run at once, as
threads or tasks, before `check` is called. Or it has the test `scenario(w, repaired)`, and the
`OPTIONS` for `@world.test`. A model wrote the pairs of the folder before it had read the search.
"""

import asyncio
import inspect
import threading
from importlib import import_module
from pathlib import Path

from leto_sim.programs import world

FOLDER = Path(__file__).parents[1] / "leto_sim" / "verdicts" / "pairs"
NAMES = sorted(path.stem for path in FOLDER.glob("*.py"))


def load(name):
    return import_module(f"tests.leto_sim.verdicts.pairs.{name}")


async def gather(workers):
    await asyncio.gather(*(worker() for worker in workers))


def run_workers(cls):
    case = cls()
    workers = [getattr(case, name) for name in cls.workers]
    if inspect.iscoroutinefunction(workers[0]):
        asyncio.run(gather(workers))
    else:
        threads = [threading.Thread(target=worker) for worker in workers]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    case.check()


def default_search(pair, is_repaired):
    if hasattr(pair, "scenario"):
        world.test(**pair.OPTIONS)(pair.scenario)(repaired=is_repaired)
    else:
        cls = pair.Repaired if is_repaired else pair.Faulty
        world.test(hosts=1)(lambda w: w.hosts[0].run(run_workers, cls))()
