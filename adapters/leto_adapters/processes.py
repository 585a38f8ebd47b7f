"""Control of a `leto` node as a child process, for the demo and for end-to-end tests.

It uses only what an operator has: flags, the client port, the log, signals and the exit code.
"""

import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar

import attrs

from leto.resp import ErrorReply, Reply, ReplyParser, encode_request

REPLY_TIMEOUT_S = 6.0  # a node replies within 4 s, if only with an error
POLL_TIMEOUT_S = 1.0  # for checks that the caller repeats anyway
STOP_TIMEOUT_S = 10.0


@attrs.define
class NodeProcess:
    """The command line of one node, and its process once it has been started."""

    name: str
    flags: tuple[str, ...]
    port: int  # the client port on 127.0.0.1
    log: Path  # the file to which stdout and stderr are appended
    process: subprocess.Popen[bytes] | None = None  # set by `start`

    _VOTER_PATTERN: ClassVar = rb"member\d+:name=%b,.*role=voter"

    def start(self) -> None:
        """Start the process without waiting for it to serve; see `is_ready`."""
        command = [sys.executable, "-m", "leto_adapters.command_line", *self.flags]
        with self.log.open("ab") as log:
            # Use a separate process group, so that Ctrl-C reaches only the parent.
            self.process = subprocess.Popen(  # noqa: S603 - trusted interpreter and flags
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )

    @property
    def exit_code(self) -> int | None:
        """The exit code: None while the process runs, and negative if a signal killed it."""
        assert self.process is not None, "the process must have been started"
        return self.process.poll()

    def execute(self, *arguments: str, timeout_s: float = REPLY_TIMEOUT_S) -> Reply:
        """Send one command over a new connection and return its reply.

        Raises:
            OSError: The connection failed, was closed, or timed out.
        """
        parser = ReplyParser()
        with socket.create_connection(("127.0.0.1", self.port), timeout_s) as connection:
            connection.sendall(encode_request([argument.encode() for argument in arguments]))
            while not (replies := parser.take(1)):
                received = connection.recv(65_536)
                if not received:
                    raise ConnectionError(f"{self.name} closed the connection")
                parser.feed(received)
        return replies[0]

    def is_ready(self) -> bool:
        """Return whether the node is a voter and can serve a linearizable read."""
        try:
            raft_info = self.execute("INFO", "raft", timeout_s=POLL_TIMEOUT_S)
            read_reply = self.execute("GET", "is it ready", timeout_s=POLL_TIMEOUT_S)
        except OSError:
            return False
        is_voter = isinstance(raft_info, bytes) and re.search(
            self._VOTER_PATTERN % self.name.encode(), raft_info
        )
        return bool(is_voter) and not isinstance(read_reply, ErrorReply)

    def is_leading(self) -> bool:
        """Return whether the node reports itself as the leader."""
        try:
            role = self.execute("ROLE", timeout_s=POLL_TIMEOUT_S)
        except OSError:
            return False
        return isinstance(role, tuple) and role[:1] == (b"master",)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, unless it has exited."""
        assert self.process is not None, "the process must have been started"
        self.process.send_signal(number)

    def wait(self) -> int:
        """Wait for the process to exit, killing it after a timeout, and return the exit code."""
        assert self.process is not None, "the process must have been started"
        try:
            return self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait()

    def stop(self) -> int:
        """Stop the node gracefully with SIGTERM, and return the exit code."""
        self.signal(signal.SIGTERM)
        return self.wait()

    def kill(self) -> None:
        """Kill the node with SIGKILL, to simulate a crash."""
        self.signal(signal.SIGKILL)
        self.wait()


def wait_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Poll `condition`, and return whether it became true within `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True
