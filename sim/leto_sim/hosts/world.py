"""`HostWorld`: a simulation of machines (hosts) and their network, and its API for tests."""

import re
import shutil
import tempfile
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from typing import Final

from leto.raft.types import Micros
from leto_sim.hosts.errors import TookTooLong
from leto_sim.hosts.failures import is_assertion
from leto_sim.hosts.fakes import install_fakes
from leto_sim.hosts.fakes.sqlite import simulate_sqlite
from leto_sim.hosts.fakes.unhandled import report_unraisable_errors
from leto_sim.hosts.fakes.unsupported import block_unsupported_packages
from leto_sim.hosts.host import Host
from leto_sim.hosts.journal import Journal
from leto_sim.hosts.kernel import TEST, TEST_ADDRESS, Kernel
from leto_sim.hosts.network import Address, Network
from leto_sim.hosts.page import RecordingJournal
from leto_sim.hosts.raft import GroupOf, RaftChecks
from leto_sim.hosts.storm import FAULTS, Selection, Storms
from leto_sim.server_level.network import StreamConditions, StreamNetwork
from leto_sim.world.time import SECOND, Scheduler

TIME_LIMIT_S: Final = 600.0
_HOSTS_MAX: Final = 250
_HOST_NAME: Final = re.compile(r"[a-z][a-z0-9.-]*")
_JITTER_US: Final = 32
_NETWORK: Final = "network"


class HostWorld:
    """Hosts and their network in simulated time, determined by one seed.

    `@world.test(hosts=...)` creates one for each seed, and passes it to the test.

    Args:
        hosts: The number of hosts, which are then named `n1`, `n2` and so on, or their names.
        seed: The seed of all random choices.
        time_limit_s: The simulated time after which the run fails with `TookTooLong`.
        check_raft: Whether to check Raft's safety properties on every `leto.raft.Node`.
        raft_group: For programs with several Raft groups, a function that returns the group of a
            new node. It gets the host's name, the number of nodes that the process has created
            before, and the node's `Restored`.
        selection: The part of the faults to inject; used for shrinking.
        recorded: Whether to record the run, so that it can be rendered as an HTML page.

    Attributes:
        hosts: The hosts. They exist once `run` has begun.

    Raises:
        ValueError: There are no hosts or too many, or a name is invalid or repeated.
    """

    def __init__(
        self,
        hosts: int | Sequence[str] = 3,
        *,
        seed: int = 0,
        time_limit_s: float = TIME_LIMIT_S,
        check_raft: bool = True,
        raft_group: GroupOf | None = None,
        selection: Selection | None = None,
        recorded: bool = False,
    ) -> None:
        self.seed = seed
        self.hosts: list[Host] = []
        self.selection = selection or Selection()
        self._addresses = {name: f"10.0.1.{n}" for n, name in enumerate(host_names(hosts), 1)}
        self._time_limit_s, self._checks_raft = time_limit_s, check_raft
        scheduler = Scheduler()
        self.journal = RecordingJournal(scheduler, self) if recorded else Journal(scheduler)
        streams = StreamNetwork(scheduler, seed, StreamConditions())
        network = Network(scheduler, seed, streams, self._resolve, self.journal)
        self.kernel = Kernel(seed, scheduler, network, jitter_us=_JITTER_US)
        self.raft = RaftChecks(self.journal, raft_group)
        self.storms = Storms(self)
        self.kernel.on_program_error = self._on_program_error

    @property
    def now_us(self) -> Micros:
        """The simulated time since the start of the run, in microseconds."""
        return self.kernel.scheduler.now

    @property
    def digest(self) -> str:
        """A hash of the run so far: its faults, and all data that has arrived, with their times."""
        return self.journal.digest

    @property
    def is_stormy(self) -> bool:
        """True while random faults are being injected, after a call of `storm`."""
        return self.storms.active_count > 0

    def host(self, name: str) -> Host:
        """Return the host with this name, or raise `KeyError`."""
        return {host.name: host for host in self.hosts}[name]

    # --- Faults ---

    def storm(
        self,
        for_s: float,
        *,
        faults: Collection[str] = FAULTS,
        hosts: Sequence[Host] | None = None,
        every_s: float = 2.0,
    ) -> None:
        """Inject random faults from now on, and `heal` at the end. Return at once.

        Args:
            for_s: The duration in seconds.
            faults: The names of the faults to choose from; see `FAULTS`.
            hosts: The hosts that the faults hit. The default is all.
            every_s: The mean time between two faults.

        Raises:
            ValueError: A fault's name is unknown, or `every_s` is not positive.
        """
        fault_names = [faults] if isinstance(faults, str) else sorted(faults)
        if unknown := [fault_name for fault_name in fault_names if fault_name not in FAULTS]:
            raise ValueError(f"unknown fault {unknown[0]!r}; the faults are {', '.join(FAULTS)}")
        if round(every_s * SECOND) <= 0:
            raise ValueError(f"every_s must be positive, not {every_s}")
        targets = self.hosts if hosts is None else list(hosts)
        self.storms.begin(round(for_s * SECOND), fault_names, targets, round(every_s * SECOND))

    def isolate(self, host: Host) -> Callable[[], None]:
        """Partition a host from all other hosts; return a function that reconnects it."""
        return self.partition([host], [peer for peer in self.hosts if peer is not host])

    def partition(
        self, side: Sequence[Host], other_side: Sequence[Host], *, one_way: bool = False
    ) -> Callable[[], None]:
        """Cut the links between two groups of hosts. The test still reaches them all.

        Args:
            side: The hosts on one side.
            other_side: The hosts on the other side.
            one_way: Whether to cut only the direction from `side` to `other_side`.

        Returns:
            A function that restores these links.
        """
        links = [(source.address, target.address) for source in side for target in other_side]
        links += [] if one_way else [(target, source) for source, target in links]
        names = (" ".join(sorted(host.name for host in group)) for group in (side, other_side))
        sides = (" to " if one_way else " and ").join(names)
        text = f"the links from {sides}" if one_way else f"the links between {sides}"
        streams = self.kernel.network.streams

        def change(apply: Callable[[Sequence[tuple[str, str]]], None], verb: str) -> None:
            """Cut or restore the links with `apply`, and record that in the journal."""
            if links:
                apply(links)
                self.journal.record(_NETWORK, f"{verb} {text}")

        change(streams.cut, "cuts")
        return lambda: change(streams.restore, "restores")

    def lose_packets(self, probability: float, duplication: float = 0.0) -> None:
        """Lose packets on all links: datagrams vanish, and TCP is delayed by retransmissions.

        Args:
            probability: The probability that a packet is lost; 0 ends the loss.
            duplication: The probability that a datagram arrives twice.
        """
        network = self.kernel.network
        network.loss, network.duplication = probability, duplication
        network.streams.conditions = StreamConditions(slow_chance=probability)
        text = f"loses {probability:.0%} of packets" if probability else "stops losing packets"
        self.journal.record(_NETWORK, text)

    def heal(self) -> None:
        """Stop injecting faults, undo those in effect, and restart the killed programs."""
        self.storms.cancel()
        network = self.kernel.network
        if network.streams.cut_links:
            network.streams.heal()
            self.journal.record(_NETWORK, "restores all links")
        if network.loss or network.duplication:
            self.lose_packets(0)
        for host in self.hosts:
            host.repair_disk()
            host.resume()
            host._restart()  # noqa: SLF001

    # --- For the test runner ---

    def run(self, test: "Callable[[HostWorld], object]") -> object:
        """Run `test(world)` on a host of its own, end the simulation, and return the test's result.

        Args:
            test: An ordinary or an async function.

        Raises:
            Exception: The error of the test, of a program, or of a check.
            RuntimeError: The world has already run.
        """
        if self.hosts:
            raise RuntimeError("a world runs only once; create a new one")
        # In a checkout, Leto asks git for its version, once. A simulated program could not.
        import_module("leto_adapters.version").running_version()
        with ExitStack() as stack:
            self._create_hosts(stack)
            for context in (
                install_fakes,
                block_unsupported_packages,
                simulate_sqlite,
                report_unraisable_errors,
            ):
                stack.enter_context(context())
            if self._checks_raft:
                stack.enter_context(self.raft.watching())
            self.kernel.scheduler.at(round(self._time_limit_s * SECOND), self._time_out)
            return self.kernel.run(lambda: test(self))

    def _create_hosts(self, stack: ExitStack) -> None:
        """Create the hosts and a directory for temporary files; `stack` removes them."""
        root = Path(tempfile.mkdtemp(prefix="leto-hosts-")).resolve()
        stack.callback(shutil.rmtree, root, ignore_errors=True)
        self.kernel.scratch = root / ".tmp"
        self.kernel.scratch.mkdir()
        stack.callback(setattr, tempfile, "tempdir", tempfile.tempdir)
        tempfile.tempdir = str(self.kernel.scratch)
        for name, address in self._addresses.items():
            self.hosts.append(Host(self, name, address, root / name))
            stack.callback(self.hosts[-1]._disk.close)  # noqa: SLF001

    def _on_program_error(self, host: str, error: BaseException, is_handled: bool) -> None:  # noqa: FBT001
        """Record an exception that a program has survived; fail on an unhandled assertion."""
        description = f"{type(error).__name__}: {error}".partition("\n")[0]
        self.journal.errors[type(error).__name__] += 1
        self.journal.record(host, f"{'logs' if is_handled else 'does not handle'} {description}")
        if is_assertion(error) and is_handled:
            self.journal.logged_assertions.append(f"{host} logged {description}")
        elif is_assertion(error):
            self.kernel.dispatcher.fail(error)

    def _resolve(self, name: str, port: int) -> Sequence[Address]:
        """Return the address of the host, or of the test, that has this name or IP address."""
        addresses = {**self._addresses, TEST: TEST_ADDRESS}
        return [(address, port) for host, address in addresses.items() if name in {host, address}]

    def _time_out(self) -> None:
        """Fail the run, because the test has exceeded its limit of simulated time."""
        raise TookTooLong(
            f"the test has not ended after {self._time_limit_s:g} s of simulated time: check"
            " whether it waits for something that never happens, or raise time_limit_s"
        )


def host_names(hosts: int | Sequence[str]) -> Sequence[str]:
    """Return the names for the argument `hosts`, or raise `ValueError` if it is invalid."""
    if isinstance(hosts, str):
        raise ValueError(f"hosts must be a number or a list of names, not {hosts!r}")  # noqa: TRY004
    names = [f"n{n}" for n in range(1, hosts + 1)] if isinstance(hosts, int) else list(hosts)
    if not 1 <= len(names) <= _HOSTS_MAX:
        raise ValueError(f"a world has 1 to {_HOSTS_MAX} hosts, not {hosts!r}")
    for name in names:
        if not _HOST_NAME.fullmatch(name) or name in {TEST, _NETWORK, "localhost"}:
            raise ValueError(f"{name!r} is reserved, or is not a lower-case host name")
        if names.count(name) > 1:
            raise ValueError(f"two hosts are named {name!r}")
    return names
