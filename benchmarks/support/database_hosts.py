"""Processes that use the replicated database, and run the functions that a benchmark sends them."""

import multiprocessing
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import attrs

from benchmarks.support.client import HOST
from benchmarks.support.processes import free_ports
from leto_adapters.database import connect, start_node


@attrs.frozen
class DatabaseHost:
    """A node's directory, its address, and the process that has started it."""

    directory: Path
    address: str
    process: ProcessPoolExecutor


def new_process() -> ProcessPoolExecutor:
    """Return one new process that runs functions."""
    return ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))


def open_database(directory: Path):
    """Return a connection in autocommit mode that waits long enough for a loaded machine."""
    return connect(directory, isolation_level=None, timeout=600, cluster_timeout=600)


def node_pid(directory: Path) -> int:
    """Return the process id of a directory's node."""
    return int((directory / "LOCK").read_text())


def query(directory: Path, sql: str) -> list:
    """Return the rows of a statement, from a new connection."""
    with closing(open_database(directory)) as db:
        return db.execute(sql).fetchall()


@contextmanager
def three_hosts(root: Path, initial: Path | None = None) -> Iterator[list[DatabaseHost]]:
    """Run a cluster, whose first host imports `initial`, and wait until all hosts have its data."""
    addresses = [f"{HOST}:{port}" for port in free_ports(3)]
    with ExitStack() as processes:
        hosts = [
            DatabaseHost(root / f"host-{number}", address, processes.enter_context(new_process()))
            for number, address in enumerate(addresses)
        ]
        for host in hosts:
            host.process.submit(
                start_node,
                host.directory,
                address=host.address,
                peers=addresses,
                initial=initial if host is hosts[0] else None,
            ).result()
        for host in hosts:
            host.process.submit(query, host.directory, "pragma user_version").result()
        yield hosts
