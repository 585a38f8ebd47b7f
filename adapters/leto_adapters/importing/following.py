"""`leto import --follow`: a cluster that has all that redis-servers have, and goes on having it.

Responsible for the order of things: the dumps, the streams of writes, the switch. Meanwhile no key
expires here by itself: the servers say when one has gone, and may have renewed it at the last moment.
"""

import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from threading import Event, Thread
from typing import Final

import attrs

from leto.resp import ErrorReply
from leto_adapters.commands.subcommand import Failed, Unreachable
from leto_adapters.importing.dumps import DumpWriter
from leto_adapters.importing.followed import Followed
from leto_adapters.importing.report import Report
from leto_adapters.importing.sentinels import remedies_for
from leto_adapters.importing.servers import Layout, Master, Server, layout_of, master_above
from leto_adapters.importing.spool import BegunAnew
from leto_adapters.importing.target import HELD_MS, Target
from leto_adapters.importing.users import copy_users

TOLD_EVERY_S: Final = 30.0  # where no terminal shows it
LOOKED_EVERY_S: Final = 30.0  # at a Redis Cluster, whose slots may move
PAUSED_S_MIN: Final = 10  # while the cluster takes the last writes
LAST_WRITES_WITHIN_S: Final = 20.0  # or at least a part of them

_WAITED_S: Final = 0.1
_LOOKED_AGAIN_S: Final = 1.0
_SWITCHED_BELOW_BYTES: Final = 1 << 20  # with more to be written, applications would wait too long


class Following:
    """A cluster that follows a redis-server, or all masters of a Redis Cluster.

    Args:
        named: the server that the operator has named.
        paused_s: for how long the servers' writers wait when the cluster takes over.
    """

    def __init__(self, named: Server, target: Target, report: Report, paused_s: int) -> None:
        self._named = named
        self._target = target
        self._report = report
        self._paused_s = max(paused_s, PAUSED_S_MIN)
        self._told_at = 0.0
        self._looked_at = 0.0  # at the masters of a Redis Cluster
        self._followed: list[Followed] = []  # one for each master; written by _follow
        self._broken_count = 0
        self._warned_of: set[str] = set()

    def run(self) -> None:
        """Copy everything, and go on until the operator switches.

        Raises:
            NotToBeFollowed: a server does not let us; nothing has been written.
            Failed: it cannot go on.
        """
        with _switch_asked() as is_asked:
            layout = layout_of(self._named)
            while not self._follow(layout, is_asked):
                layout = self._wait_for_layout(layout)

    def _follow(self, layout: Layout, is_asked: Event) -> bool:
        """Follow until the cluster has taken over; False if all masters must be copied once more."""
        with ExitStack() as opened:
            self._followed = []
            for address in layout.slots:
                server = attrs.evolve(self._named, address=address)
                followed = Followed(server, has_all_keys=len(layout.slots) == 1)
                self._followed.append(opened.enter_context(closing(followed)))
                followed.link.start()
            refusal = self._target.order("HOLDEXPIRY", str(HELD_MS))
            if isinstance(refusal, ErrorReply):
                raise Failed(f"the cluster cannot follow: {refusal.message}")
            while True:
                try:
                    self._copy()
                    is_asked.clear()  # it was too early
                    self._report.say(
                        f"{self._report.key_count} keys copied; now the cluster follows."
                        " Press Enter to switch (or send SIGUSR1)"
                    )
                    return self._go_on_until_switched(layout, is_asked)
                except BegunAnew as anew:
                    self._report.say(f"{anew}: all is copied once more")
                    if len(self._followed) > 1:
                        return False
                    self._broken_count = self._followed[0].link.broken_count

    def _go_on_until_switched(self, layout: Layout, is_asked: Event) -> bool:
        while True:
            self._take_writes()
            waiting_bytes = sum([followed.spool.waiting_bytes for followed in self._followed])
            is_ready = is_asked.is_set() and waiting_bytes < _SWITCHED_BELOW_BYTES
            if len(layout.slots) > 1 and self._has_changed(layout, at_once=is_ready):
                self._report.say(
                    "the slots of the Redis Cluster have moved: all is copied once more"
                )
                return False
            if is_ready:
                is_asked.clear()
                if self._switch():
                    return True

    def _has_changed(self, layout: Layout, *, at_once: bool) -> bool:
        """Whether slots have moved: then writes of two masters may have come in the wrong order."""
        if not at_once and time.monotonic() - self._looked_at < LOOKED_EVERY_S:
            return False
        self._looked_at = time.monotonic()
        for address in layout.slots:
            try:
                return layout_of(attrs.evolve(self._named, address=address)) != layout
            except Unreachable:  # another master knows, too
                continue
            except Failed:
                return True
        return False

    def _wait_for_layout(self, before: Layout) -> Layout:
        """Find the masters again, once no slots are moving."""
        while True:
            for address in before.slots:
                with suppress(Failed):
                    return layout_of(attrs.evolve(self._named, address=address))
            time.sleep(_LOOKED_AGAIN_S)

    # --- the dump ------------------------------------------------------------------------

    def _copy(self) -> None:
        """Write the dumps, in place of what the cluster has."""
        self._target.flush()
        self._report.begin_anew()
        for followed in self._followed:
            followed.check_dump(self._report)
        self._target.hold_expiry()
        self._target.write(0, b"*", (b"FLUSHALL",))
        writer = DumpWriter(self._target, self._report)
        for followed in self._followed:
            for item in followed.read_dump():
                writer.write(item)
                self._target.hold_expiry()
                self._report.show(f"{self._report.key_count} keys")
        writer.flush()
        self._target.flush()
        self._copy_users()
        self._report.tell_untaken()

    def _copy_users(self) -> None:
        with self._followed[0].server.connect() as client:
            copy_users(client, self._target, self._report)

    # --- the streams ---------------------------------------------------------------------

    def _take_writes(self) -> None:
        """Write what has come, or wait for it a little."""
        for followed in self._followed:
            followed.take_writes(self._target, self._report, _WAITED_S / len(self._followed))
        self._target.hold_expiry()
        self._tell_lag()

    # --- the switch ----------------------------------------------------------------------

    def _switch(self) -> bool:
        """Take over from the servers; False if they go on."""
        try:
            with ExitStack() as opened:
                with _asking_old_servers():
                    servers = [master_above(followed.server) for followed in self._followed]
                    if not self._may_be_paused(servers):
                        return False
                    self._copy_users()
                    masters = [opened.enter_context(closing(Master(server))) for server in servers]
                began = time.monotonic()
                try:
                    self._take_over(masters)
                except BaseException:
                    for master in masters:
                        master.go_on()
                    raise
                self._tell_switched(masters, time.monotonic() - began)
        except _NotSwitched as failed:
            self._report.say(f"not switched: {failed}. The cluster still follows")
            return False
        return True

    def _may_be_paused(self, servers: Sequence[Server]) -> bool:
        """Whether no Sentinel would promote a replica; else tell the operator, who may insist."""
        remedies = [remedy for server in servers for remedy in remedies_for(server, self._paused_s)]
        if self._warned_of.issuperset(remedies):
            return True
        self._warned_of.update(remedies)
        self._report.say(
            "not switched: Sentinel would promote a replica while the old server lets writers wait,"
            " and what applications write there would be missing here. Run this first:\n  "
            + "\n  ".join(remedies)
            + "\nThen press Enter again. (Without these commands, that switches nevertheless.)"
        )
        return False

    def _take_over(self, masters: Sequence[Master]) -> None:
        """Let all writers wait, take the last writes, then let the servers refuse more."""
        with _asking_old_servers():
            ends = [master.pause(self._paused_s) for master in masters]
        self._take_until(ends, masters)
        with _asking_old_servers():
            ends = [master.refuse_writes() for master in masters]
        self._take_until(ends, masters)
        self._target.release_expiry()
        self._target.flush()
        if not all(master.refuses_writes or master.is_paused for master in masters):
            raise _NotSwitched(f"{self._paused_s} s were too short: choose a longer --pause")

    def _take_until(self, ends: Sequence[int], masters: Sequence[Master]) -> None:
        """Write what each server has written up to that byte of its history."""
        offsets: list[int] = []
        came_at = time.monotonic()
        while any(one.offset < end for one, end in zip(self._followed, ends, strict=True)):
            if offsets != (offsets := [followed.offset for followed in self._followed]):
                came_at = time.monotonic()
            elif time.monotonic() - came_at > LAST_WRITES_WITHIN_S:
                raise _NotSwitched("the last writes do not come: is the replica still connected?")
            self._take_writes()
            with _asking_old_servers():
                for master in masters:
                    master.renew_pause(self._paused_s)

    def _tell_switched(self, masters: Sequence[Master], took_s: float) -> None:
        refuse = all(master.refuses_writes for master in masters)
        self._report.say(
            f"switched in {took_s:.2f} s: let applications use the cluster now. The old server lets"
            f" writers wait for {self._paused_s} s{', and then refuses them' if refuse else ': stop it before'}"
        )

    # --- what people see -----------------------------------------------------------------

    def _tell_lag(self) -> None:
        broken_count = sum([followed.link.broken_count for followed in self._followed])
        if broken_count > self._broken_count:
            self._report.say("the link broke, and goes on where it stood")
        self._broken_count = broken_count
        came_at = min([followed.spool.came_at for followed in self._followed])
        behind_s = max(time.time() - came_at, 0)
        waiting_bytes = sum([followed.spool.waiting_bytes for followed in self._followed])
        lag = f"{behind_s:.1f} s behind ({waiting_bytes} bytes)"
        self._report.show(lag)
        if not sys.stderr.isatty() and time.monotonic() - self._told_at > TOLD_EVERY_S:
            self._told_at = time.monotonic()
            self._report.say(lag)


class _NotSwitched(Exception):
    """The old servers cannot be left yet; the message says why."""


@contextmanager
def _asking_old_servers() -> Iterator[None]:
    """Let a failure there end only this switch."""
    try:
        yield
    except Failed as failed:
        raise _NotSwitched(str(failed)) from failed


@contextmanager
def _switch_asked() -> Iterator[Event]:
    """An event that the operator sets, by the Enter key or a signal."""
    is_asked = Event()

    def listen() -> None:
        with suppress(ValueError, OSError):  # standard input may be closed
            while sys.stdin.readline():
                is_asked.set()

    before = signal.signal(signal.SIGUSR1, lambda *_: is_asked.set())
    Thread(target=listen, name="enter", daemon=True).start()
    try:
        yield is_asked
    finally:
        signal.signal(signal.SIGUSR1, before)
