"""Machines on this one: each has an address, a disk and a clock of its own, and all can be broken.

Responsible for network namespaces on one bridge, for a small file system in memory, and for
libfaketime, which steps a process's wall clock. Linux, as root; nothing of it is left behind.
"""

import contextlib
import glob
import os
import shutil
import subprocess
from collections.abc import Generator, Sequence
from pathlib import Path

import attrs

from benchmarks.support.processes import Failure

NETWORK = "10.77.0"
BRIDGE = "letobr"
OURSELVES = f"{NETWORK}.254"
DISK_BYTES = 384 << 20
FILLER = "filler"
CLOCK_LIBRARIES = "/usr/lib/*/faketime/libfaketime.so.1"


@attrs.define(kw_only=True)
class Host:
    """One of up to nine machines. `move` writes `moves`."""

    number: int
    directory: Path  # its disk
    clock: Path  # what libfaketime reads
    moves: int = 0

    @property
    def address(self) -> str:
        """Where it is reached now."""
        return f"{NETWORK}.{self.number + 10 * (self.moves % 20)}"

    @property
    def _namespace(self) -> str:
        return f"leto{self.number}"

    def create(self) -> None:
        """Plug it in."""
        outside, inside = f"letov{self.number}", "eth0"
        _ip("netns", "add", self._namespace)
        _ip("link", "add", outside, "type", "veth", "peer", inside, "netns", self._namespace)
        _ip("link", "set", outside, "master", BRIDGE, "up")
        _ip("-n", self._namespace, "link", "set", "lo", "up")
        _ip("-n", self._namespace, "link", "set", inside, "up")
        _ip("-n", self._namespace, "addr", "add", f"{self.address}/24", "dev", inside)
        self.directory.mkdir(parents=True)
        _run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "leto", str(self.directory))
        self.step_clock(0)

    def destroy(self) -> None:
        """Leave nothing behind, however far `create` has come."""
        for command in (
            ("ip", "netns", "del", self._namespace),
            ("ip", "link", "del", f"letov{self.number}"),
            ("umount", "-l", str(self.directory)),
        ):
            subprocess.run(command, check=False, capture_output=True)

    def inside(self, command: Sequence[str]) -> list[str]:
        """The command line that runs a command there."""
        clock = [
            f"LD_PRELOAD={library}"
            for library in glob.glob(CLOCK_LIBRARIES)  # noqa: PTH207 - an absolute pattern
        ]
        clock += [f"FAKETIME_TIMESTAMP_FILE={self.clock}", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        clock += ["FAKETIME_CACHE_DURATION=1"]
        return ["ip", "netns", "exec", self._namespace, "env", *clock, *command]

    # --- what may happen to it ------------------------------------------------------------

    def unplug(self) -> None:
        """Nothing reaches it, and it reaches nothing."""
        _ip("link", "set", f"letov{self.number}", "down")

    def plug_in(self) -> None:
        """Undo that."""
        _ip("link", "set", f"letov{self.number}", "up")

    def ignore(self, other: "Host") -> None:
        """Send nothing to another one, though that sends on."""
        _ip("-n", self._namespace, "route", "add", "blackhole", f"{other.address}/32")

    def heed(self) -> None:
        """Undo that."""
        _ip("-n", self._namespace, "route", "flush", "type", "blackhole")

    def move(self) -> None:
        """Have another address, as a container does that starts anew."""
        before = self.address
        self.moves += 1
        _ip("-n", self._namespace, "addr", "del", f"{before}/24", "dev", "eth0")
        _ip("-n", self._namespace, "addr", "add", f"{self.address}/24", "dev", "eth0")

    def fill_disk(self) -> None:
        """Somebody else takes all the room that there is."""
        with contextlib.suppress(OSError), (self.directory / FILLER).open("wb") as filler:
            while True:
                filler.write(bytes(1 << 20))

    def make_room(self) -> None:
        """Undo that."""
        (self.directory / FILLER).unlink(missing_ok=True)

    def empty_disk(self) -> None:
        """Everything on it is lost."""
        for path in self.directory.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def step_clock(self, seconds: int) -> None:
        """Show another time than the world's, from now on."""
        self.clock.write_text(f"{seconds:+d}s\n")


@contextlib.contextmanager
def hosts(count: int, scratch: Path) -> Generator[list[Host]]:
    """So many machines, on one network with this one."""
    if os.geteuid() != 0 or shutil.which("ip") is None:
        raise Failure("machines are made with network namespaces: run it as root, with iproute2")
    made = [
        Host(number=number, directory=scratch / f"disk{number}", clock=scratch / f"clock{number}")
        for number in range(1, count + 1)
    ]
    try:
        _ip("link", "add", BRIDGE, "type", "bridge")
        _ip("addr", "add", f"{OURSELVES}/24", "dev", BRIDGE)
        _ip("link", "set", BRIDGE, "up")
        for host in made:
            host.create()
        yield made
    finally:
        for host in made:
            host.destroy()
        subprocess.run(("ip", "link", "del", BRIDGE), check=False, capture_output=True)


def can_step_clocks() -> bool:
    """Whether libfaketime is installed."""
    return bool(glob.glob(CLOCK_LIBRARIES))  # noqa: PTH207 - an absolute pattern


def _ip(*arguments: str) -> None:
    _run("ip", *arguments)


def _run(*command: str) -> None:
    try:
        subprocess.run(command, check=True, capture_output=True, text=True)
    except subprocess.CalledProcessError as error:
        raise Failure(f"{' '.join(command)}: {error.stderr.strip()}") from error
