"""Writes that take several turns to prepare, so that other clients are served in between.

Responsible for requests with very many arguments, and for RESTORE, whose value must fit into memory. Redis compresses strings,
so a dump of 1 MB can hold 46 million elements. Once it is in the log, all nodes would create that value, also at each start. So
this node first unpacks a dump that may be too large.
"""

from collections.abc import Sequence
from typing import Final

from leto.kv import restore_payload_of
from leto.kv.errors import DUMP_TOO_BIG
from leto.kv.generic.dumps import unpacked_size, value_bytes_max
from leto.resp import ErrorReply, Reply, Request, encode_request_in_steps
from leto.server.clients.connections import ClientConnection
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import PendingWrite
from leto.steps import Steps

_EXPANSION_FACTOR_MAX: Final = 2_300
"""The most bytes of memory that a byte of a dump can need: three bytes can become 132 elements of a list."""

_SIZE_CHECK_TIMEOUT_US: Final = 3_000_000  # before the deadline answers that the result is unknown


class LargeWrites:
    """Prepares long writes in the background, and adds them to the waiting batch."""

    def __init__(self, host: Host, log: ReplicatedLog) -> None:
        self._write_bytes_max = host.settings.limits.write_bytes_max
        self._turn = host.turn
        self._background = host.background
        self._batches = log.batches
        self._admission = log.admission
        self._deadlines = log.deadlines

    def add(self, connection: ClientConnection, slot: PendingWrite, *, may_grow: bool) -> None:
        """Add a request with very many arguments."""
        self._register_and_suspend(connection, slot)
        self._background.add(self._submit_and_resume(connection, slot, may_grow=may_grow))

    def add_restore(
        self, connection: ClientConnection, slot: PendingWrite, requests: Sequence[Request]
    ) -> None:
        """Add a write with dumps that may be too large; `requests`: those of a transaction, or the write itself.

        The client's next requests wait for the answer, so the next dump is compared with the memory that is left then.
        """
        then = slot.transform

        def answered(reply: Reply) -> Reply:
            connection.resume_requests()
            return reply if then is None else then(reply)

        slot.transform = answered
        self._register_and_suspend(connection, slot)
        self._background.add(self._check_size_and_submit(slot, requests), slot.is_unresolved)

    def may_exceed_memory(self, requests: Sequence[Request]) -> bool:
        """Whether the dumps of these requests, with all that are under way, may be too large."""
        dumps = [dump for request in requests if (dump := restore_payload_of(request)) is not None]
        if not dumps:
            return False
        growth_bytes = _EXPANSION_FACTOR_MAX * sum(map(len, dumps))
        if growth_bytes + self._batches.unpacked_bytes_max > min(
            map(self._unpacked_limit_bytes, dumps)
        ):
            return True
        self._batches.open_batch.unpacked_bytes_max += growth_bytes  # these join that batch
        return False

    def _register_and_suspend(self, connection: ClientConnection, slot: PendingWrite) -> None:
        connection.add_pending(slot)
        self._deadlines.add_pending(slot)
        connection.suspend_requests()

    def _submit_and_resume(
        self, connection: ClientConnection, slot: PendingWrite, *, may_grow: bool
    ) -> Steps[None]:
        yield from self._encode_and_submit(slot, may_grow=may_grow)
        connection.resume_requests()

    def _check_size_and_submit(
        self, slot: PendingWrite, requests: Sequence[Request]
    ) -> Steps[None]:
        weighing = self._check_unpacked_size(requests)
        rejection: ErrorReply | None = errors.NOT_PROPOSED
        while self._turn.now < slot.received_at + _SIZE_CHECK_TIMEOUT_US:
            try:
                next(weighing)
            except StopIteration as end:
                rejection = end.value
                break
            yield
        if rejection is None:
            yield from self._encode_and_submit(slot, may_grow=True)
        else:
            slot.reject(rejection)

    def _encode_and_submit(self, slot: PendingWrite, *, may_grow: bool) -> Steps[None]:
        (request,) = slot.requests
        body = yield from encode_request_in_steps(request)
        rejection = self._admission.check_write()  # which may be new
        if rejection is None and len(body) > self._write_bytes_max:
            rejection = errors.too_large(len(body), self._write_bytes_max)
        if rejection is not None:
            slot.reject(rejection)
        elif slot.encoded_reply is None:
            self._batches.add(slot, body, may_grow=may_grow)

    def _check_unpacked_size(self, requests: Sequence[Request]) -> Steps[ErrorReply | None]:
        """Unpack the dumps; return why the requests are refused if the values are too large together."""
        size_bytes = 0
        for request in requests:
            dump = restore_payload_of(request)
            if dump is None:
                continue
            size_bytes += yield from unpacked_size(
                dump, self._unpacked_limit_bytes(dump) - size_bytes
            )
            if size_bytes > self._unpacked_limit_bytes(dump):
                is_too_big = size_bytes > value_bytes_max(dump)
                return DUMP_TOO_BIG if is_too_big else errors.OUT_OF_MEMORY
        return None

    def _unpacked_limit_bytes(self, dump: bytes) -> int:
        bytes_left = self._admission.available_memory_bytes()
        most_bytes = value_bytes_max(dump)
        return most_bytes if bytes_left is None else min(bytes_left, most_bytes)
