"""`leto import --follow`: live migration from Redis, by acting as its replica.

The import loads each server's RDB snapshot, applies its replication stream, and finally switches
over. Key expiry is paused in the cluster meanwhile: the source replicates its own expirations, and
may extend a TTL at the last moment.
"""

import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from threading import Thread
from typing import Final

import attrs

from leto_adapters.cluster_client.connection import Unreachable
from leto_adapters.errors import Failed
from leto_adapters.importing.dumps import DumpWriter
from leto_adapters.importing.report import Report
from leto_adapters.importing.sentinels import find_sentinel_remedies
from leto_adapters.importing.servers import Layout, Master, Server, fetch_layout, find_master
from leto_adapters.importing.settings import copy_settings
from leto_adapters.importing.source import SourceServer
from leto_adapters.importing.spool import FullResyncNeeded
from leto_adapters.importing.target import Target
from leto_adapters.importing.users import copy_users

LAG_REPORT_INTERVAL_S: Final = 30.0  # when stderr is not a terminal
LAYOUT_CHECK_INTERVAL_S: Final = 30.0  # for Redis Cluster, whose slots may migrate
PAUSE_MIN_S: Final = 10  # time for the cluster to apply the last writes
INITIAL_COPY_ATTEMPTS_MAX: Final = 3  # each makes the source server fork
LAST_WRITES_TIMEOUT_S: Final = 20.0  # abort the switchover after this long without progress

_READ_TIMEOUT_S: Final = 0.1
_LAYOUT_RETRY_S: Final = 1.0
_SWITCH_BACKLOG_MAX_BYTES: Final = 1 << 20  # a larger backlog would pause writers for too long


@attrs.define
class _SwitchRequest:
    """The operator's request for the switchover.

    This is not a `threading.Event`, whose lock a signal handler could wait for without end.
    """

    is_pending: bool = False

    def submit(self, *_: object) -> None:
        self.is_pending = True


class LiveImport:
    """A live migration from one Redis server, or from all masters of a Redis Cluster."""

    def __init__(
        self,
        seed_server: Server,
        target: Target,
        report: Report,
        *,
        pause_s: int,
        accepts_losses: bool,
    ) -> None:
        """Prepare to replicate from `seed_server`, and any other masters of its Redis Cluster.

        Args:
            seed_server: The Redis server that the operator named.
            target: The destination cluster.
            report: The receiver of progress messages and skipped keys.
            pause_s: How long the Redis servers pause writes while applications switch to `target`.
            accepts_losses: Whether to switch without a confirmation although keys were skipped.
        """
        self._accepts_losses = accepts_losses
        self._seed_server = seed_server
        self._target = target
        self._report = report
        self._pause_s = max(pause_s, PAUSE_MIN_S)
        self._lag_reported_at = 0.0
        self._layout_checked_at = 0.0
        self._sources: list[SourceServer] = []  # one per master; set by `_follow`
        self._failed_copy_count = 0  # initial copies that were interrupted, in a row
        self._copied_users: set[bytes] = set()
        self._reported_remedies: set[str] = set()

    def run(self) -> None:
        """Copy all data, then replicate writes until the operator's switchover succeeds.

        Raises:
            Failed: The import cannot continue.
        """
        with _listen_for_switch_request() as switch_request:
            layout = fetch_layout(self._seed_server)
            while not self._follow(layout, switch_request):
                layout = self._wait_for_layout(layout)

    def _follow(self, layout: Layout, switch_request: _SwitchRequest) -> bool:
        """Replicate from the masters in `layout`, and return True after the switchover.

        `layout.slots` maps each Redis master's address to its hash slots. HOLDEXPIRY pauses key
        expiry in the target, because the masters replicate their own expirations. The operator sets
        `switch_request` to move the applications to the target.

        Return False if the import must start over with a new layout and new connections.
        """
        with ExitStack() as exit_stack:
            self._sources = []
            for address in layout.slots:
                server = attrs.evolve(self._seed_server, address=address)
                source = SourceServer(
                    server, self._report, self._target.scratch, has_all_keys=len(layout.slots) == 1
                )
                self._sources.append(exit_stack.enter_context(closing(source)))
                source.link.start()
            self._target.begin_expiry_pause()
            while True:
                try:
                    self._copy_initial_data()
                    switch_request.is_pending = (
                        False  # ignore requests made during the initial copy
                    )
                    self._report.print_message(
                        f"{self._report.key_count} keys copied; now replicating new writes. Press"
                        " Enter to switch (or send SIGUSR1)"
                    )
                    return self._follow_until_switched(layout, switch_request)
                except FullResyncNeeded as error:
                    self._report.print_message(f"{error}: copying everything again")
                    if len(self._sources) > 1:
                        return False

    def _follow_until_switched(self, layout: Layout, switch_request: _SwitchRequest) -> bool:
        """Apply writes until a switchover succeeds (True) or the layout changes (False).

        The layout is the assignment of hash slots to Redis masters. A requested switchover waits
        until few writes remain in the spools, the files that buffer each master's replication
        stream.
        """
        while True:
            self._copy_writes()
            backlog_bytes = sum([source.spool.unread_bytes for source in self._sources])
            should_switch = switch_request.is_pending and backlog_bytes < _SWITCH_BACKLOG_MAX_BYTES
            if len(layout.slots) > 1 and self._poll_for_layout_change(layout, force=should_switch):
                self._report.print_message(
                    "the slots of the Redis Cluster have moved: copying everything again"
                )
                return False
            if should_switch:
                switch_request.is_pending = False
                if self._try_switchover():
                    return True

    def _poll_for_layout_change(self, layout: Layout, *, force: bool) -> bool:
        """Return whether the source's hash slots have moved.

        Unless `force` is true, check only periodically. Fetching the layout raises `Failed` while
        slots are migrating. A change matters because writes from two masters may then have been
        applied in the wrong order.
        """
        if not force and time.monotonic() - self._layout_checked_at < LAYOUT_CHECK_INTERVAL_S:
            return False
        self._layout_checked_at = time.monotonic()
        for address in layout.slots:
            try:
                return fetch_layout(attrs.evolve(self._seed_server, address=address)) != layout
            except Unreachable:  # try the next master
                continue
            except Failed:
                return True
        return False

    def _wait_for_layout(self, old_layout: Layout) -> Layout:
        """Poll the previous masters until no slots are migrating, and return the new layout."""
        while True:
            for address in old_layout.slots:
                with suppress(Failed):
                    return fetch_layout(attrs.evolve(self._seed_server, address=address))
            time.sleep(_LAYOUT_RETRY_S)

    # --- initial copy --------------------------------------------------------------------

    def _copy_initial_data(self) -> None:
        """Copy the sources' snapshots, users and settings.

        Raises:
            FullResyncNeeded: The copy was interrupted, and must be repeated.
            Failed: That has happened `INITIAL_COPY_ATTEMPTS_MAX` times in a row.
        """
        try:
            self._copy_dumps()
        except FullResyncNeeded as error:
            self._failed_copy_count += 1
            if self._failed_copy_count < INITIAL_COPY_ATTEMPTS_MAX:
                raise
            raise Failed(
                f"gave up after {self._failed_copy_count} attempts: {error}; see that server's log"
            ) from error
        self._failed_copy_count = 0
        self._copy_users()
        with self._sources[0].server.connect() as client:
            copy_settings(client, self._target, self._report)

    def _copy_dumps(self) -> None:
        """Verify each source's RDB snapshot (dump), then replace the cluster's keys by its keys.

        `pause_expiry` is called repeatedly, because the pause ends unless it is renewed.
        """
        self._target.flush()
        self._report.reset()
        for source in self._sources:
            source.check_dump()
        self._target.pause_expiry()
        self._target.delete_all_keys()
        writer = DumpWriter(self._target, self._report)
        for source in self._sources:
            for item in source.read_dump():
                writer.write(item)
                self._target.pause_expiry()
                self._report.print_progress(f"{self._report.key_count} keys")
        writer.flush()
        self._target.flush()

    def _copy_users(self) -> None:
        """Copy the ACL users of the first source server to the target cluster.

        Delete the users that were copied earlier, but no longer exist or can no longer be copied.
        """
        with self._sources[0].server.connect() as client:
            copied_users = copy_users(client, self._target, self._report)
        for user_name in sorted(self._copied_users - copied_users):
            self._target.configure("ACL", "DELUSER", user_name)
        self._copied_users = copied_users

    # --- replication streams -------------------------------------------------------------

    def _copy_writes(self) -> None:
        """Apply the writes received from each source, waiting briefly if there are none."""
        for source in self._sources:
            source.copy_writes(self._target, _READ_TIMEOUT_S / len(self._sources))
        self._target.pause_expiry()
        self._report_lag()

    # --- switchover ----------------------------------------------------------------------

    def _try_switchover(self) -> bool:
        """Attempt the switchover, and return whether it succeeded.

        If it fails, the source servers resume their writes and the cluster keeps replicating.
        """
        try:
            with ExitStack() as exit_stack:
                with _abort_switch_on_failure():
                    servers = [find_master(source.server) for source in self._sources]
                    if not self._check_sentinels_allow_pause(servers):
                        return False
                    self._copy_users()
                    self._check_losses_are_accepted()
                    masters = [
                        exit_stack.enter_context(closing(Master(server))) for server in servers
                    ]
                started_at = time.monotonic()
                try:
                    self._move_writes_to_cluster(masters)
                except BaseException:
                    for master in masters:
                        master.resume_writes()
                    raise
                self._report_switched(masters, time.monotonic() - started_at)
        except _SwitchAborted as error:
            self._report.print_message(f"the switchover failed; still replicating: {error}")
            return False
        return True

    def _check_losses_are_accepted(self) -> None:
        """Raise `_SwitchAborted` the first time that the switchover would lose data.

        The operator accepts the losses by requesting the switchover again.
        """
        self._target.flush()
        if self._report.skipped_count and not self._accepts_losses:
            self._accepts_losses = True
            raise _SwitchAborted(
                f"{self._report.skipped_count} keys or users are missing or incomplete, as listed"
                " above. Press Enter again to switch anyway"
            )

    def _check_sentinels_allow_pause(self, servers: Sequence[Server]) -> bool:
        """Return whether pausing the servers cannot trigger a Sentinel failover.

        Otherwise, print the commands that prevent one. If they were already printed, return True:
        the operator has chosen to switch anyway.
        """
        remedies = [
            remedy for server in servers for remedy in find_sentinel_remedies(server, self._pause_s)
        ]
        if self._reported_remedies.issuperset(remedies):
            return True
        self._reported_remedies.update(remedies)
        self._report.print_message(
            "not switched: while the old server pauses writes, Sentinel would promote a replica,"
            " and writes to that replica would be lost. Run these commands first:"
        )
        for remedy in remedies:
            self._report.print_message(f"  {remedy}")
        self._report.print_message(
            "Then press Enter again. The import will switch even if you have not run them."
        )
        return False

    def _move_writes_to_cluster(self, masters: Sequence[Master]) -> None:
        """Move the write traffic from the Redis masters to the cluster, without losing a write.

        Pause the masters, apply their last writes, make them reject writes, and resume key expiry
        in the cluster. Raise `_SwitchAborted` if that fails.
        """
        with _abort_switch_on_failure():
            end_offsets = [master.pause(self._pause_s) for master in masters]
        self._copy_writes_until(end_offsets, masters)
        with _abort_switch_on_failure():
            end_offsets = [master.reject_writes() for master in masters]
        self._copy_writes_until(end_offsets, masters)
        self._check_losses_are_accepted()
        self._target.resume_expiry()
        if not all(master.rejects_writes or master.is_paused for master in masters):
            raise _SwitchAborted(
                f"the pause of {self._pause_s} s ended too early: use a longer --pause"
            )

    def _copy_writes_until(self, end_offsets: Sequence[int], masters: Sequence[Master]) -> None:
        """Apply writes until each source reaches its end offset, keeping the masters paused."""
        previous_offsets: list[int] = []
        progressed_at = time.monotonic()
        while any(
            source.offset < end_offset
            for source, end_offset in zip(self._sources, end_offsets, strict=True)
        ):
            if previous_offsets != (
                previous_offsets := [source.offset for source in self._sources]
            ):
                progressed_at = time.monotonic()
            elif time.monotonic() - progressed_at > LAST_WRITES_TIMEOUT_S:
                raise _SwitchAborted("the last writes have not arrived; check the replication link")
            self._copy_writes()
            with _abort_switch_on_failure():
                for master in masters:
                    master.renew_pause(self._pause_s)

    def _report_switched(self, masters: Sequence[Master], duration_s: float) -> None:
        """Print that the switchover is complete, and what happens to writes on the old servers."""
        all_reject_writes = all(master.rejects_writes for master in masters)
        afterwards = (
            "and then rejects them"
            if all_reject_writes
            else "and then accepts them again. Stop the old server before the pause ends"
        )
        self._report.print_message(
            f"switched in {duration_s:.2f} s: point your applications at the cluster now. The old"
            f" server pauses writes for {self._pause_s} s, {afterwards}"
        )

    # --- progress ------------------------------------------------------------------------

    def _report_lag(self) -> None:
        """Print the replication lag, and the number of skipped keys if there are any.

        The lag is measured in the spools, the files that buffer received writes until they are
        applied. It is unknown while a link is down.
        """
        oldest_unread_at = min([source.spool.oldest_unread_at for source in self._sources])
        behind_s = max(time.time() - oldest_unread_at, 0)
        backlog_bytes = sum([source.spool.unread_bytes for source in self._sources])
        lag = f"{behind_s:.1f} s behind ({backlog_bytes} bytes)"
        if not all(source.link.is_connected for source in self._sources):
            lag = "not connected to the old server"
        if self._report.skipped_count:
            lag += f"; {self._report.skipped_count} missing or incomplete"
        self._report.print_progress(lag)
        if (
            not sys.stderr.isatty()
            and time.monotonic() - self._lag_reported_at > LAG_REPORT_INTERVAL_S
        ):
            self._lag_reported_at = time.monotonic()
            self._report.print_message(lag)


class _SwitchAborted(Exception):
    """The error for a switchover attempt that failed, after which replication continues."""


@contextmanager
def _abort_switch_on_failure() -> Iterator[None]:
    """Convert `Failed` to `_SwitchAborted`, so that it ends the switchover but not the import."""
    try:
        yield
    except Failed as error:
        raise _SwitchAborted(str(error)) from error


@contextmanager
def _listen_for_switch_request() -> Iterator[_SwitchRequest]:
    """Yield a request that becomes pending when the operator presses Enter or sends SIGUSR1."""
    switch_request = _SwitchRequest()

    def read_stdin() -> None:
        """Submit the request for each line on standard input, until that is closed."""
        with suppress(ValueError, OSError):  # standard input may be closed
            while sys.stdin.readline():
                switch_request.submit()

    previous_handler = signal.signal(signal.SIGUSR1, switch_request.submit)
    Thread(target=read_stdin, name="enter", daemon=True).start()
    try:
        yield switch_request
    finally:
        signal.signal(signal.SIGUSR1, previous_handler)
