"""A transaction's side of group commit; `leto_adapters.database.node.writers` has the node's.

A member knows the pages of all earlier members. So if its node dies, or cannot commit the group, it
commits those pages together with its own, through any node. Several members may do so at once. The
id of the version that has won tells each of them whether it is a part of that version, or can still
follow it; see `leto_adapters.database.node.series`.
"""

from collections.abc import Callable, Mapping
from typing import Final

import attrs

from leto_adapters.database.errors import Conflict, OutcomeUnknown, Unavailable
from leto_adapters.database.node.link import Link
from leto_adapters.database.node.protocol import VERSION, NodeState, RequestType
from leto_adapters.database.node.series import is_same_series
from leto_adapters.database.storage.commits import ID_BYTES, CommitPart, Verdict
from leto_adapters.database.storage.store import Head

_NO_NUMBER: Final = -1  # of a version that is stored only as a part of a later one


class Group:
    """The transactions that precede one transaction, as the reply to its `LOCK` describes them.

    Args:
        admission: The `details` of that reply.
        link: The connection to the node.
        find_id: Returns the id of the version with a number, on a node that has this state.

    Attributes:
        earlier: Their merged pages, of which there may be none.
        head: The version that they have created.
    """

    def __init__(
        self, admission: bytes, link: Link, find_id: Callable[[NodeState, int], bytes | None]
    ) -> None:
        self.earlier = CommitPart.decode(admission[ID_BYTES:])
        self.head = Head(_NO_NUMBER, self.earlier.new_id, self.earlier.size_bytes)
        self._own_id = admission[:ID_BYTES]
        self._link = link
        self._find_id = find_id

    def wait_for_earlier(self) -> None:
        """Wait until the earlier transactions have committed, or raise `NotCommitted`."""
        try:
            _, self.head = self._commit(RequestType.FLUSH, b"", self.earlier)
        except OutcomeUnknown as error:
            raise Unavailable(
                "the database is unavailable: an earlier transaction has not committed in time"
            ) from error

    def join(self, pages: Mapping[int, bytes], size_bytes: int) -> tuple[NodeState, Head]:
        """Commit this transaction. Return the node's state, and the version that it has created.

        Raises:
            NotCommitted: The transaction has not committed, and never will.
            OutcomeUnknown: It may have committed, or may still do so.
        """
        own = self.earlier.with_content(self._own_id, size_bytes, pages)
        merged = own.with_content(self._own_id, size_bytes, {**self.earlier.pages, **pages})
        return self._commit(RequestType.JOIN, own.encode(compresses=False), merged)

    def _commit(
        self, request_type: RequestType, body: bytes, part: CommitPart
    ) -> tuple[NodeState, Head]:
        """Ask the node that has admitted this transaction, and if that fails, commit `part`."""
        attempts = self._link.begin_attempts(is_own=request_type is RequestType.JOIN)
        state = self._link.try_once(request_type, body, attempts)
        if state is not None:
            version = VERSION.unpack(state.details) if state.details else (_NO_NUMBER, part.new_id)
            return state, Head(version[0], version[1], part.size_bytes)
        while True:
            state = self._link.repeat(RequestType.COMMIT, part.encode(), attempts)
            number = part.base_number + 1
            if state.verdict == Verdict.COMMITTED.value:
                return state, Head(number, part.new_id, part.size_bytes)
            winner = self._find_id(state, number)
            if winner is None and attempts.may_have_committed:
                raise OutcomeUnknown("the commit may have taken effect before the node was lost")
            if winner is None or not is_same_series(winner, part.new_id):
                raise Conflict("another transaction has committed first: run this one again")
            if winner >= part.new_id:
                return state, Head(_NO_NUMBER, part.new_id, part.size_bytes)
            part = attrs.evolve(part, base_number=number, base_id=winner)
