"""Two-phase commit between a coordinator and two banks, over TCP and with a log file each.

It uses neither Raft nor Redis. It has one bug, which `docs/tutorial/find-races-and-crash-bugs.md`
finds.
"""

import asyncio
import contextlib
import os
from pathlib import Path

PORT = 9000
BANKS = ("bank-a", "bank-b")


class Log:
    """The state of each transaction, in a file to which lines are appended."""

    def __init__(self) -> None:
        self.file = Path("log").open("a+")  # noqa: SIM115 - open for the life of the process
        self.file.seek(0)
        records = [line.split() for line in self.file if line.endswith(" .\n")]  # skip torn lines
        self.states = {words[0]: words[1] for words in records}
        self.sync()
        directory = os.open(".", os.O_RDONLY)
        os.fsync(directory)
        os.close(directory)

    def write(self, transaction: str, state: str) -> None:
        """Record a transaction's new state."""
        self.states[transaction] = state
        self.file.write(f"\n{transaction} {state} .\n")
        self.file.flush()

    def sync(self) -> None:
        """Make all that was written durable."""
        os.fsync(self.file)


async def call(host: str, request: str) -> str:
    """Send a request to a host, and return its reply, or "" if there is none within a second."""
    with contextlib.suppress(OSError):
        async with asyncio.timeout(1):
            reader, writer = await asyncio.open_connection(host, PORT)
            with contextlib.closing(writer):
                writer.write(f"{request}\n".encode())
                reply = (await reader.readline()).decode()
                return reply.strip() if reply.endswith("\n") else ""
    return ""


async def serve(handle) -> None:
    """Reply to each request `VERB TRANSACTION` with `await handle(verb, transaction)`."""

    async def on_connection(reader, writer) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            if (line := await reader.readline()).endswith(b"\n"):
                writer.write(f"{await handle(*line.decode().split())}\n".encode())

    await (await asyncio.start_server(on_connection, port=PORT)).serve_forever()


async def coordinator() -> None:
    """Run transactions, and tell the banks their outcomes."""
    log = Log()

    def decide(transaction: str, outcome: str) -> str:
        if transaction not in log.states:
            log.write(transaction, outcome)
        return log.states[transaction]

    async def handle(verb: str, transaction: str) -> str:
        if verb == "outcome":  # without a decision so far, the transaction is aborted
            return decide(transaction, "aborted")
        votes = [await call(bank, f"prepare {transaction}") for bank in BANKS]
        return decide(transaction, "committed" if set(votes) == {"prepared"} else "aborted")

    await serve(handle)


async def bank() -> None:
    """Prepare transactions, and ask the coordinator for the outcome of each."""
    log = Log()

    async def handle(verb: str, transaction: str) -> str:
        if verb == "prepare" and transaction not in log.states:
            log.write(transaction, "prepared")
            log.sync()
        return log.states.get(transaction, "aborted")

    async def resolve() -> None:
        while True:
            await asyncio.sleep(0.5)
            for transaction in [key for key, state in log.states.items() if state == "prepared"]:
                if outcome := await call("coordinator", f"outcome {transaction}"):
                    log.write(transaction, outcome)
                    log.sync()

    await asyncio.gather(serve(handle), resolve())
