"""Emulated machines for fault injection, each with its own address, disk and clock.

A machine is a network namespace on a shared bridge, with a small tmpfs as its disk. libfaketime
shifts its wall clock. This needs root on Linux, and removes everything afterwards.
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
    """One of up to nine machines. `moves` counts its address changes."""

    number: int
    directory: Path  # the mount point of its disk
    clock: Path  # the file from which libfaketime reads the clock offset
    moves: int = 0

    @property
    def address(self) -> str:
        """The machine's current IP address."""
        return f"{NETWORK}.{self.number + 10 * (self.moves % 20)}"

    @property
    def _namespace(self) -> str:
        return f"leto{self.number}"

    def create(self) -> None:
        """Create the network namespace, the disk and the clock file."""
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
        """Remove the namespace, the link and the disk, even if `create` failed partway."""
        for command in (
            ("ip", "netns", "del", self._namespace),
            ("ip", "link", "del", f"letov{self.number}"),
            ("umount", "-l", str(self.directory)),
        ):
            subprocess.run(command, check=False, capture_output=True)

    def inside(self, command: Sequence[str]) -> list[str]:
        """Return a command line that runs `command` on this machine."""
        clock = [
            f"LD_PRELOAD={library}"
            for library in glob.glob(CLOCK_LIBRARIES)  # noqa: PTH207 - an absolute pattern
        ]
        clock += [f"FAKETIME_TIMESTAMP_FILE={self.clock}", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        clock += ["FAKETIME_CACHE_DURATION=1"]
        return ["ip", "netns", "exec", self._namespace, "env", *clock, *command]

    # --- faults ---------------------------------------------------------------------------

    def unplug(self) -> None:
        """Disconnect the machine from the network."""
        _ip("link", "set", f"letov{self.number}", "down")

    def plug_in(self) -> None:
        """Reconnect the machine after `unplug`."""
        _ip("link", "set", f"letov{self.number}", "up")

    def ignore(self, other: Host) -> None:
        """Drop the packets to `other`. Packets in the opposite direction still arrive."""
        _ip("-n", self._namespace, "route", "add", "blackhole", f"{other.address}/32")

    def heed(self) -> None:
        """Stop dropping packets after `ignore`."""
        _ip("-n", self._namespace, "route", "flush", "type", "blackhole")

    def move(self) -> None:
        """Change the IP address, as happens to a recreated container."""
        before = self.address
        self.moves += 1
        _ip("-n", self._namespace, "addr", "del", f"{before}/24", "dev", "eth0")
        _ip("-n", self._namespace, "addr", "add", f"{self.address}/24", "dev", "eth0")

    def fill_disk(self) -> None:
        """Fill the disk with an unrelated file."""
        with contextlib.suppress(OSError), (self.directory / FILLER).open("wb") as filler:
            while True:
                filler.write(bytes(1 << 20))

    def make_room(self) -> None:
        """Delete the file that `fill_disk` wrote."""
        (self.directory / FILLER).unlink(missing_ok=True)

    def empty_disk(self) -> None:
        """Delete everything on the disk."""
        for path in self.directory.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def step_clock(self, seconds: int) -> None:
        """Set the offset of the machine's wall clock from the real time."""
        self.clock.write_text(f"{seconds:+d}s\n")


@contextlib.contextmanager
def hosts(count: int, scratch: Path) -> Generator[list[Host]]:
    """Create `count` machines that this one can reach, and remove them afterwards."""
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
    """Return whether libfaketime is installed."""
    return bool(glob.glob(CLOCK_LIBRARIES))  # noqa: PTH207 - an absolute pattern


def _ip(*arguments: str) -> None:
    _run("ip", *arguments)


def _run(*command: str) -> None:
    try:
        subprocess.run(command, check=True, capture_output=True, text=True)
    except subprocess.CalledProcessError as error:
        raise Failure(f"{' '.join(command)}: {error.stderr.strip()}") from error
