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
from leto_adapters.importing.report import Report
from leto_adapters.importing.sentinels import find_sentinel_remedies
from leto_adapters.importing.servers import Layout, Master, Server, fetch_layout, find_master
from leto_adapters.importing.source import SourceServer
from leto_adapters.importing.spool import FullResyncNeeded
from leto_adapters.importing.target import EXPIRY_PAUSE_MS, Target
from leto_adapters.importing.users import copy_users

LAG_REPORT_INTERVAL_S: Final = 30.0  # where no terminal shows it
LAYOUT_CHECK_INTERVAL_S: Final = 30.0  # at a Redis Cluster, whose slots may move
PAUSE_MIN_S: Final = 10  # while the cluster takes the last writes
LAST_WRITES_TIMEOUT_S: Final = 20.0  # or at least a part of them

_READ_TIMEOUT_S: Final = 0.1
_LAYOUT_RETRY_S: Final = 1.0
_SWITCH_BACKLOG_MAX_BYTES: Final = (
    1 << 20
)  # with more to be written, applications would wait too long


class LiveImport:
    """A cluster that follows a redis-server, or all masters of a Redis Cluster.

    Args:
        named: the server that the operator has named.
        paused_s: for how long the servers' writers wait when the cluster takes over.
    """

    def __init__(self, seed_server: Server, target: Target, report: Report, pause_s: int) -> None:
        self._seed_server = seed_server
        self._target = target
        self._report = report
        self._pause_s = max(pause_s, PAUSE_MIN_S)
        self._lag_reported_at = 0.0
        self._layout_checked_at = 0.0  # at the masters of a Redis Cluster
        self._sources: list[SourceServer] = []  # one for each master; written by _follow
        self._disconnect_count = 0
        self._reported_remedies: set[str] = set()

    def run(self) -> None:
        """Copy everything, and go on until the operator switches.

        Raises:
            NotToBeFollowed: a server does not let us; nothing has been written.
            Failed: it cannot go on.
        """
        with _listen_for_switch_request() as is_asked:
            layout = fetch_layout(self._seed_server)
            while not self._follow(layout, is_asked):
                layout = self._wait_for_layout(layout)

    def _follow(self, layout: Layout, is_asked: Event) -> bool:
        """Follow until the cluster has taken over; False if all masters must be copied once more."""
        with ExitStack() as opened:
            self._sources = []
            for address in layout.slots:
                server = attrs.evolve(self._seed_server, address=address)
                followed = SourceServer(server, has_all_keys=len(layout.slots) == 1)
                self._sources.append(opened.enter_context(closing(followed)))
                followed.link.start()
            refusal = self._target.execute("HOLDEXPIRY", str(EXPIRY_PAUSE_MS))
            if isinstance(refusal, ErrorReply):
                raise Failed(f"the cluster cannot follow: {refusal.message}")
            while True:
                try:
                    self._copy_dumps()
                    is_asked.clear()  # it was too early
                    self._report.print_message(
                        f"{self._report.key_count} keys copied; now the cluster follows."
                        " Press Enter to switch (or send SIGUSR1)"
                    )
                    return self._follow_until_switched(layout, is_asked)
                except FullResyncNeeded as anew:
                    self._report.print_message(f"{anew}: all is copied once more")
                    if len(self._sources) > 1:
                        return False
                    self._disconnect_count = self._sources[0].link.disconnect_count

    def _follow_until_switched(self, layout: Layout, is_asked: Event) -> bool:
        while True:
            self._copy_writes()
            waiting_bytes = sum([followed.spool.unread_bytes for followed in self._sources])
            is_ready = is_asked.is_set() and waiting_bytes < _SWITCH_BACKLOG_MAX_BYTES
            if len(layout.slots) > 1 and self._has_layout_changed(layout, force=is_ready):
                self._report.print_message(
                    "the slots of the Redis Cluster have moved: all is copied once more"
                )
                return False
            if is_ready:
                is_asked.clear()
                if self._switch():
                    return True

    def _has_layout_changed(self, layout: Layout, *, force: bool) -> bool:
        """Whether slots have moved: then writes of two masters may have come in the wrong order."""
        if not force and time.monotonic() - self._layout_checked_at < LAYOUT_CHECK_INTERVAL_S:
            return False
        self._layout_checked_at = time.monotonic()
        for address in layout.slots:
            try:
                return fetch_layout(attrs.evolve(self._seed_server, address=address)) != layout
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
                    return fetch_layout(attrs.evolve(self._seed_server, address=address))
            time.sleep(_LAYOUT_RETRY_S)

    # --- the dump ------------------------------------------------------------------------

    def _copy_dumps(self) -> None:
        """Write the dumps, in place of what the cluster has."""
        self._target.flush()
        self._report.reset()
        for followed in self._sources:
            followed.check_dump(self._report)
        self._target.pause_expiry()
        self._target.write(0, b"*", (b"FLUSHALL",))
        writer = DumpWriter(self._target, self._report)
        for followed in self._sources:
            for item in followed.read_dump():
                writer.write(item)
                self._target.pause_expiry()
                self._report.print_progress(f"{self._report.key_count} keys")
        writer.flush()
        self._target.flush()
        self._copy_users()
        self._report.print_skipped()

    def _copy_users(self) -> None:
        with self._sources[0].server.connect() as client:
            copy_users(client, self._target, self._report)

    # --- the streams ---------------------------------------------------------------------

    def _copy_writes(self) -> None:
        """Write what has come, or wait for it a little."""
        for followed in self._sources:
            followed.copy_writes(self._target, self._report, _READ_TIMEOUT_S / len(self._sources))
        self._target.pause_expiry()
        self._report_lag()

    # --- the switch ----------------------------------------------------------------------

    def _switch(self) -> bool:
        """Take over from the servers; False if they go on."""
        try:
            with ExitStack() as opened:
                with _abort_switch_on_failure():
                    servers = [find_master(followed.server) for followed in self._sources]
                    if not self._is_safe_to_pause(servers):
                        return False
                    self._copy_users()
                    masters = [opened.enter_context(closing(Master(server))) for server in servers]
                began = time.monotonic()
                try:
                    self._take_over(masters)
                except BaseException:
                    for master in masters:
                        master.resume_writes()
                    raise
                self._report_switched(masters, time.monotonic() - began)
        except _SwitchAborted as failed:
            self._report.print_message(f"not switched: {failed}. The cluster still follows")
            return False
        return True

    def _is_safe_to_pause(self, servers: Sequence[Server]) -> bool:
        """Whether no Sentinel would promote a replica; else tell the operator, who may insist."""
        remedies = [
            remedy for server in servers for remedy in find_sentinel_remedies(server, self._pause_s)
        ]
        if self._reported_remedies.issuperset(remedies):
            return True
        self._reported_remedies.update(remedies)
        self._report.print_message(
            "not switched: Sentinel would promote a replica while the old server lets writers wait,"
            " and what applications write there would be missing here. Run this first:\n  "
            + "\n  ".join(remedies)
            + "\nThen press Enter again. (Without these commands, that switches nevertheless.)"
        )
        return False

    def _take_over(self, masters: Sequence[Master]) -> None:
        """Let all writers wait, take the last writes, then let the servers refuse more."""
        with _abort_switch_on_failure():
            ends = [master.pause(self._pause_s) for master in masters]
        self._copy_writes_until(ends, masters)
        with _abort_switch_on_failure():
            ends = [master.reject_writes() for master in masters]
        self._copy_writes_until(ends, masters)
        self._target.resume_expiry()
        self._target.flush()
        if not all(master.rejects_writes or master.is_paused for master in masters):
            raise _SwitchAborted(f"{self._pause_s} s were too short: choose a longer --pause")

    def _copy_writes_until(self, ends: Sequence[int], masters: Sequence[Master]) -> None:
        """Write what each server has written up to that byte of its history."""
        offsets: list[int] = []
        came_at = time.monotonic()
        while any(one.offset < end for one, end in zip(self._sources, ends, strict=True)):
            if offsets != (offsets := [followed.offset for followed in self._sources]):
                came_at = time.monotonic()
            elif time.monotonic() - came_at > LAST_WRITES_TIMEOUT_S:
                raise _SwitchAborted("the last writes do not come: is the replica still connected?")
            self._copy_writes()
            with _abort_switch_on_failure():
                for master in masters:
                    master.renew_pause(self._pause_s)

    def _report_switched(self, masters: Sequence[Master], took_s: float) -> None:
        refuse = all(master.rejects_writes for master in masters)
        self._report.print_message(
            f"switched in {took_s:.2f} s: let applications use the cluster now. The old server lets"
            f" writers wait for {self._pause_s} s{', and then refuses them' if refuse else ': stop it before'}"
        )

    # --- what people see -----------------------------------------------------------------

    def _report_lag(self) -> None:
        broken_count = sum([followed.link.disconnect_count for followed in self._sources])
        if broken_count > self._disconnect_count:
            self._report.print_message("the link broke, and goes on where it stood")
        self._disconnect_count = broken_count
        came_at = min([followed.spool.oldest_unread_at for followed in self._sources])
        behind_s = max(time.time() - came_at, 0)
        waiting_bytes = sum([followed.spool.unread_bytes for followed in self._sources])
        lag = f"{behind_s:.1f} s behind ({waiting_bytes} bytes)"
        self._report.print_progress(lag)
        if (
            not sys.stderr.isatty()
            and time.monotonic() - self._lag_reported_at > LAG_REPORT_INTERVAL_S
        ):
            self._lag_reported_at = time.monotonic()
            self._report.print_message(lag)


class _SwitchAborted(Exception):
    """The old servers cannot be left yet; the message says why."""


@contextmanager
def _abort_switch_on_failure() -> Iterator[None]:
    """Let a failure there end only this switch."""
    try:
        yield
    except Failed as failed:
        raise _SwitchAborted(str(failed)) from failed


@contextmanager
def _listen_for_switch_request() -> Iterator[Event]:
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
