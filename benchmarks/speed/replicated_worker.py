"""One process of the counter that `benchmarks.speed.replicated` runs on Leto or PySyncObj.

It prints a line for each acknowledged call, with the time and the total that the call returned.
"""

import asyncio
import sys
import threading
import time
from pathlib import Path

CALLERS = 10


def report(total: int) -> None:
    """Print the time and the result of an acknowledged call."""
    print(f"{time.monotonic():.4f} {total}", flush=True)


async def count_with_leto(directory: Path, address: str, all_addresses: list[str]) -> None:
    """Increment a Leto counter until the process is killed."""
    from leto_adapters.replicated import Counter, replicate  # noqa: PLC0415 - import only the library under test

    host = {"name": directory.name, "directory": directory, "address": address}
    async with replicate(Counter(), join=all_addresses, **host) as counter:
        print("total", await counter.read(lambda one: one.value), flush=True)

        async def call() -> None:
            while True:
                report(await counter.add())

        await asyncio.gather(*(call() for _ in range(CALLERS)))


def count_with_pysyncobj(
    directory: Path, address: str, all_addresses: list[str], *, has_journal: bool
) -> None:
    """Increment a PySyncObj counter until the process is killed."""
    from pysyncobj import SyncObj, SyncObjConf, replicated  # noqa: PLC0415 - import only the library under test

    class Counter(SyncObj):
        def __init__(self) -> None:
            others = [other for other in all_addresses if other != address]
            files = {
                "journalFile": str(directory / "journal"),
                "fullDumpFile": str(directory / "dump"),
            }
            super().__init__(address, others, SyncObjConf(**files if has_journal else {}))
            self.value = 0

        @replicated
        def add(self) -> int:
            self.value += 1
            return self.value

    directory.mkdir(parents=True, exist_ok=True)
    counter = Counter()
    counter.waitReady()
    time.sleep(1)  # let it load its stored state
    print("total", counter.value, flush=True)

    def call() -> None:
        while True:
            try:
                report(counter.add(sync=True, timeout=5))
            except Exception:  # noqa: BLE001 - the outcome is unknown; keep going
                time.sleep(0.01)

    callers = [threading.Thread(target=call) for _ in range(CALLERS)]
    for caller in callers:
        caller.start()
    for caller in callers:  # PySyncObj stops when the main thread exits
        caller.join()


def main() -> None:
    """Run the counter with the library and address from the command line."""
    library, directory, address, *all_addresses = sys.argv[1:]
    if library == "leto":
        asyncio.run(count_with_leto(Path(directory), address, all_addresses))
    else:
        has_journal = library == "pysyncobj-journal"
        count_with_pysyncobj(Path(directory), address, all_addresses, has_journal=has_journal)


if __name__ == "__main__":
    main()
