"""Serving the clients that wait in XREAD as soon as a request has added to their stream.

XREAD changes nothing, so a waiting client needs no log entry. It reads between two requests of the
entry that is being applied, and so sees an element even if the very next request removes it. As in
Redis, it sees a transaction or a script only as a whole.

The applier executes requests on a `StreamReaders` only while such a client waits.
"""

from collections.abc import Callable

from leto.resp import Reply, Request
from leto.server.log.applier import Applier, ApplyTarget
from leto.steps import Incremental, Steps


class StreamReaders:
    """A wrapper of the applier's target, which serves the waiting readers after each request.

    Args:
        find_reads: Returns the reads that the latest request has made possible.
    """

    def __init__(
        self, applier: Applier, target: ApplyTarget, find_reads: Callable[[], list[Steps[None]]]
    ) -> None:
        self._find_reads = find_reads
        self._applier = applier
        self._target = target
        self._reader_count = 0

    def set_target(self, target: ApplyTarget) -> None:
        """Execute all further requests on `target`."""
        self._target = target
        self._applier.set_target(self if self._reader_count else target)

    def count_readers(self, change: int) -> None:
        """Add `change` to the number of clients that wait in XREAD."""
        had_readers = self._reader_count > 0
        self._reader_count += change
        if had_readers != (self._reader_count > 0):
            self.set_target(self._target)

    def advance_time(self, stamp_ms: int) -> Incremental[None] | None:
        """Advance the log time, which adds to no stream."""
        return self._target.advance_time(stamp_ms)

    def begin(self, request: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
        """Execute a committed request, and then the reads that it has made possible."""
        result = self._target.begin(request, stamp_ms)
        if isinstance(result, Incremental):
            return Incremental(self._finish_and_read(result))
        reads = self._find_reads()
        return Incremental(_read_and_return(reads, result)) if reads else result

    def _finish_and_read(self, result: Incremental[Reply]) -> Steps[Reply]:
        reply = yield from result.steps
        return (yield from _read_and_return(self._find_reads(), reply))


def _read_and_return(reads: list[Steps[None]], reply: Reply) -> Steps[Reply]:
    for read in reads:
        yield from read
    return reply
