"""The interface between a cluster and the groups of clients that it has."""

from collections.abc import Iterator

from leto.raft.types import Index
from leto_sim.reports.text import ClientOperation


class ClientGroup:
    """The clients of one kind, with the checks of what they have seen.

    A system calls these methods in the order in which they are defined. Each is optional.
    """

    def start(self) -> None:
        """Start sending at the clients' own pace. A walk may send its requests in steps instead."""

    def on_forced_recovery(self, last_kept_index: Index) -> None:
        """Note that a forced recovery has discarded the log entries after `last_kept_index`."""

    def on_faults_ended(self) -> None:
        """Stop the requests that are meant to disturb the cluster."""

    def await_progress(self) -> None:
        """Run until a request made from now on is committed."""

    def stop(self) -> None:
        """Start no further requests."""

    def await_answers(self) -> None:
        """Run until every request has been answered."""

    def send_once_more(self) -> None:
        """Send the next requests of one stopped client. `await_answers` is then called again."""

    def check(self) -> None:
        """Make the final requests to the healthy, idle cluster, and check the replies."""

    def check_history(self) -> None:
        """Check all that the clients have seen. This may take long, and advances no time."""

    def history_lines(self) -> Iterator[str]:
        """Yield the history in the format of `leto_sim.lincheck.history`, if it has one."""
        return iter(())

    def operations(self) -> Iterator[ClientOperation]:
        """Yield all requests that were sent, answered or not, for display."""
        return iter(())
