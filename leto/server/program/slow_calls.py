"""The search for the call that blocks each leader, so that only that one is refused.

If a command runs for longer than an election timeout, its leader is replaced, and all requests
that this process had on their way are lost with it. After one loss they are simply repeated,
because that is usually an ordinary failover. After the second they are *suspects*: their groups are
split, and they are sent one at a time. A suspect that then costs a third leader is refused.

Invariants:
    1. Requests are sent in the order in which they were submitted or lost, and none is sent while
       a suspect is on its way.
    2. A group is split only if none of its attempts can have taken effect, because its parts get
       new sequence numbers.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import attrs

from leto.resp import Reply, Request
from leto.server.program.failures import NotDone

_LOSSES_OF_A_SUSPECT: Final = 2
_SLOW_CALLS_MAX: Final = 3  # then the other suspects are refused, since each may cost a leader

type AttemptCallback = Callable[[Reply | NotDone, bool], None]
"""A callback that receives a reply or failure, and whether an earlier attempt may have run."""


@attrs.define(eq=False)
class Submission:
    """A request with calls, and what has become of its attempts.

    Attributes:
        split: Returns a submission for each of its calls to replace it, or none if it cannot.
        may_have_run: Whether the outcome of an attempt is unknown.
    """

    request: Request
    on_done: AttemptCallback
    split: Callable[[], list[Submission]] = list
    may_have_run: bool = False
    lost_leaders: int = 0


class SlowCallSearch:
    """The search of one process, which decides when to `send` or to `refuse` a request."""

    def __init__(
        self, send: Callable[[Submission], None], refuse: Callable[[Submission], None]
    ) -> None:
        self._send = send
        self._refuse = refuse
        self._waiting = deque[Submission]()
        self._suspect: Submission | None = None  # the one that is on its way
        self._slow_count = 0
        self._is_advancing = False

    def submit(self, submission: Submission) -> None:
        """Send a request as soon as the suspects before it are done."""
        if self._suspect is None and not self._waiting:
            self._send(submission)
        else:
            self._waiting.append(submission)

    def on_leader_lost(self, submission: Submission) -> None:
        """Repeat or refuse a request whose last attempt has certainly had no effect."""
        submission.lost_leaders += 1
        if submission is self._suspect:
            self._slow_count += 1
            self._refuse(submission)
        elif submission.lost_leaders < _LOSSES_OF_A_SUSPECT:
            self.submit(submission)
        else:
            parts = [] if submission.may_have_run else submission.split()
            for part in parts:
                part.lost_leaders = submission.lost_leaders
            self._waiting += parts or [submission]
            self._advance()

    def on_done(self, submission: Submission) -> None:
        """Note that a request has got its last reply."""
        if submission is self._suspect:
            self._suspect = None
            self._advance()

    def _advance(self) -> None:
        if self._is_advancing:
            return  # the log has answered at once, and a recursion could get too deep
        self._is_advancing = True
        while self._waiting and self._suspect is None:
            submission = self._waiting.popleft()
            if submission.lost_leaders < _LOSSES_OF_A_SUSPECT:
                self._send(submission)
            elif self._slow_count < _SLOW_CALLS_MAX:
                self._suspect = submission
                self._send(submission)
            else:
                self._refuse(submission)
        self._is_advancing = False
        if self._suspect is None:
            self._slow_count = 0

    def check_invariants(self) -> None:
        """Assert that no request is left behind."""
        assert self._suspect is not None or not self._waiting, "a reply will send the others"
