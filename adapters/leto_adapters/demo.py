"""`python -m leto_adapters.demo`: run a local cluster of three nodes until Ctrl-C.

The demo starts three `leto` processes, prints how to connect to them, and shows their logs. The
next run reuses the data, even if it has to choose other ports.
"""

import re
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Final

import attrs

from leto.platforms import require_posix
from leto.server.addresses import Address
from leto_adapters.network.listening import CannotListen, listen
from leto_adapters.processes import NodeProcess

PORTS: Final = (5379, 6379, 7379)
PEER_PORT_OFFSET = 10_000
DIRECTORY: Final = Path("demo-data")

READY_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.2
EXIT_NOT_READY = 1

_LOG_LINE_PATTERN: Final = re.compile(rb"\S+Z (INFO|WARNING|ERROR) |leto: ")  # skips the banner

_NO_REDIS_CLI_TEXT: Final = """
redis-cli is not installed. Install it with: apt-get install redis-tools
(Debian, Ubuntu) or brew install redis (macOS)."""
_ADVICE: Final = """
The leader accepts writes, and every node answers reads. To see a failover, kill
the leader (kill -9 with its process id) and query another node. Ctrl-C stops
all nodes. Their data stays in
"""


@attrs.define
class LogTail:
    """A follower of one node's log file, like `tail -f`."""

    node: NodeProcess
    printed_bytes: int  # the file offset up to which lines have been printed

    def print_new_lines(self) -> None:
        """Print the complete lines added since the last call, prefixed with the node's name."""
        if not self.node.log.exists():
            return
        with self.node.log.open("rb") as log:
            log.seek(self.printed_bytes)
            complete_lines, newline, _ = log.read().rpartition(b"\n")
        self.printed_bytes += len(complete_lines + newline)
        for line in complete_lines.splitlines():
            if _LOG_LINE_PATTERN.match(line):
                print(f"{self.node.name} | {line.decode(errors='replace')}", flush=True)


class Demo:
    """A local cluster of `leto` processes that are started and stopped together."""

    def __init__(self, directory: Path, ports: Sequence[int]) -> None:
        """Configure one node for each client port, replacing ports that are in use by free ones."""
        self._directory = directory
        self._wanted_ports, self._ports = ports, [*_free_ports(ports)]
        self._nodes = [self._create_node(number) for number in range(1, len(ports) + 1)]
        self._tails = [LogTail(node, _size_bytes(node.log)) for node in self._nodes]
        self._is_stopping = False

    def run(self) -> int:
        """Run the nodes until a signal arrives, stop them, and return the exit code."""
        for wanted_port, port in zip(self._wanted_ports, self._ports, strict=True):
            if port != wanted_port:
                print(
                    f"port {wanted_port} is in use by another process: using {port} instead",
                    flush=True,
                )
        for signal_number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(signal_number, self._request_stop)
        self._directory.mkdir(parents=True, exist_ok=True)
        print(f"starting {len(self._nodes)} nodes, data in {self._directory}", flush=True)
        try:
            return self._serve()
        finally:
            self._stop_nodes()

    def _request_stop(self, *_: object) -> None:
        # A signal handler must not take a lock, as `Event.set` does: the code that it has
        # interrupted may hold that lock.
        self._is_stopping = True

    def _serve(self) -> int:
        """Start the nodes, print the instructions, follow the logs, and return the exit code."""
        # Start the nodes that have data together, because they need a quorum. New nodes can only
        # join once the cluster serves.
        first_nodes = [
            node for node in self._nodes if node is self._nodes[0] or _data_directory(node).exists()
        ]
        joining_nodes = [node for node in self._nodes if node not in first_nodes]
        if not (self._start_nodes(first_nodes) and self._start_nodes(joining_nodes)):
            if self._is_stopping:
                return 0
            print(f"the cluster did not start: see {self._directory}/*.log", file=sys.stderr)
            return EXIT_NOT_READY
        print(self._format_introduction(), flush=True)
        self._watch_nodes()
        return 0

    def _start_nodes(self, nodes: Sequence[NodeProcess]) -> bool:
        """Start the nodes, and return whether all became ready before a timeout, exit or signal."""
        for node in nodes:
            node.start()
        deadline = time.monotonic() + READY_TIMEOUT_S
        while not all(node.is_ready() for node in nodes):
            time.sleep(POLL_INTERVAL_S)
            if self._is_stopping or time.monotonic() > deadline:
                return False
            self._print_logs()
            if any(node.exit_code is not None for node in nodes):
                return False
        return True

    def _watch_nodes(self) -> None:
        """Print the logs until a signal stops the demo or all nodes have ended."""
        running = list(self._nodes)
        while running and not self._is_stopping:
            time.sleep(POLL_INTERVAL_S)
            self._print_logs()
            for node in [node for node in running if node.exit_code is not None]:
                running.remove(node)
                print(_describe_exit(node), flush=True)

    def _stop_nodes(self) -> None:
        """Send SIGTERM to all started nodes, wait for them, and print the rest of their logs."""
        running = [node for node in self._nodes if node.process is not None]
        for node in running:
            node.signal(signal.SIGTERM)
        print("\nstopping ...", flush=True)  # only now, because it raises if the terminal is gone
        for node in running:
            node.wait()
        self._print_logs()
        print(f"stopped; the data stays in {self._directory}", flush=True)

    def _print_logs(self) -> None:
        for tail in self._tails:
            tail.print_new_lines()

    # --- node flags and instructions -------------------------------------------------------

    def _create_node(self, number: int) -> NodeProcess:
        """Configure the process of node `number`, counting from 1. Later nodes join the first."""
        name, port = f"id{number}", self._ports[number - 1]
        client_address, peer_address = _addresses(port)
        flags = ["-id", name, "-raftdir", str(self._directory / name)]
        flags += ["-listen", str(client_address), "-raftbind", str(peer_address)]
        if number > 1:
            flags += ["-join", str(_addresses(self._ports[0])[0])]
        return NodeProcess(name, tuple(flags), port, log=self._directory / f"{name}.log")

    def _format_introduction(self) -> str:
        """Return the instructions for a ready cluster: how to connect, and where the data is."""
        lines = ["", "The cluster is ready. Talk to any node with redis-cli:", ""]
        for node in self._nodes:
            role = "leader" if node.is_leading() else "follower"
            lines.append(
                f"    redis-cli -p {node.port}    # {node.name}, {role}, {_describe_process(node)}"
            )
        lines += [_ADVICE] if shutil.which("redis-cli") else [_NO_REDIS_CLI_TEXT, _ADVICE]
        lines += [f"    {_data_directory(node)}    # log: {node.log}" for node in self._nodes]
        return "\n".join([*lines, ""])


def _addresses(port: int) -> tuple[Address, Address]:
    """Return a node's client and peer addresses, on loopback because there is no password."""
    return Address("127.0.0.1", port), Address("127.0.0.1", port + PEER_PORT_OFFSET)


def _free_ports(wanted_ports: Sequence[int]) -> Iterator[int]:
    """Yield each wanted port, or the next free one if it or its peer port is in use."""
    reserved = set(wanted_ports)
    for port in wanted_ports:
        candidate = port
        while not all(_is_free(address) for address in _addresses(candidate)):
            candidate = next(
                later_port for later_port in count(candidate + 1) if later_port not in reserved
            )
        reserved.add(candidate)
        yield candidate


def _is_free(address: Address) -> bool:
    """Return whether `address` can be bound, by briefly listening on it."""
    try:
        sockets = listen(address)
    except CannotListen:
        return False
    for sock in sockets:
        sock.close()
    return True


def _describe_process(node: NodeProcess) -> str:
    assert node.process is not None, "the process must have been started"
    return f"process {node.process.pid}"


def _data_directory(node: NodeProcess) -> Path:
    """Return the node's data directory, whose path is that of its log without the suffix."""
    return node.log.with_suffix("")


def _describe_exit(node: NodeProcess) -> str:
    """Return a message that the node has exited, with the command that restarts it."""
    leto = Path(sys.executable).parent / "leto"
    return (
        f"\n{node.name} has exited (exit code {node.exit_code}). The cluster works as long as two"
        f" nodes run. To start {node.name} again:\n\n    {shlex.join([str(leto), *node.flags])}\n"
    )


def _size_bytes(file: Path) -> int:
    """Return the size of a file, or 0 if it does not exist."""
    return file.stat().st_size if file.exists() else 0


def main() -> int:
    """Run the demo with the default directory and ports."""
    require_posix("The demo")
    return Demo(DIRECTORY, PORTS).run()


if __name__ == "__main__":
    sys.exit(main())
