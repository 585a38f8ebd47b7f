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
    """Say that a call was acknowledged."""
    print(f"{time.monotonic():.4f} {total}", flush=True)


async def count_with_leto(directory: Path, address: str, all_addresses: list[str]) -> None:
    """Count until the process is killed."""
    from leto_adapters.replicated import Counter, replicate  # noqa: PLC0415 - the other one's need not be there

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
    """The same."""
    from pysyncobj import SyncObj, SyncObjConf, replicated  # noqa: PLC0415 - the same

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
    time.sleep(1)  # it has read what it had
    print("total", counter.value, flush=True)

    def call() -> None:
        while True:
            try:
                report(counter.add(sync=True, timeout=5))
            except Exception:  # noqa: BLE001 - it does not say whether it was done: go on
                time.sleep(0.01)

    callers = [threading.Thread(target=call) for _ in range(CALLERS)]
    for caller in callers:
        caller.start()
    for caller in callers:  # PySyncObj ends with the main thread
        caller.join()


def main() -> None:
    """Count with the library that is named, at one of the addresses."""
    library, directory, address, *all_addresses = sys.argv[1:]
    if library == "leto":
        asyncio.run(count_with_leto(Path(directory), address, all_addresses))
    else:
        has_journal = library == "pysyncobj-journal"
        count_with_pysyncobj(Path(directory), address, all_addresses, has_journal=has_journal)


if __name__ == "__main__":
    main()
