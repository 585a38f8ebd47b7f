"""Writes that are prepared over several turns, so that other clients are served in between.

These are writes with very many arguments, and RESTOREs whose dump may unpack to a huge value.

There are two kinds. A request with very many arguments is encoded incrementally. A RESTORE is
checked against the memory limit first: RDB compresses strings, so a 1 MB dump can hold 46 million
elements. Once such a dump was in the log, every node would have to build the value, again at each
restart. So this node measures the unpacked size of any dump that may be too large.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from leto.kv import KeyValueMachine, restore_payload_of
from leto.kv.errors import DUMP_TOO_BIG
from leto.kv.generic.dumps import unpacked_size, value_bytes_max
from leto.kv.storage.databases import request_size_bytes
from leto.kv.storage.meter import NEEDS_TOO_MUCH_MEMORY
from leto.resp import ErrorReply, Request, encode_request_in_steps
from leto.server.clients.connections import ClientConnection
from leto.server.host.host import Host
from leto.server.host.timers import Timer, Timers
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.batches import WriteBatcher, check_current_permissions
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import PendingWrite
from leto.steps import ELEMENTS_AT_ONCE, Steps

_EXPANSION_FACTOR_MAX: Final = 2_300
"""The most bytes of memory that one byte of a dump can need: 3 bytes can hold 132 list elements."""

# The memory that an ordinary write adds to the bytes of its arguments.
_ARGUMENT_BYTES_MIN: Final = 60
_ARGUMENT_BYTES_MAX: Final = 200
_NEW_KEY_BYTES_MAX: Final = 1_500

_RELEASE_INTERVAL_US: Final = 100_000
_SIZE_CHECK_TIMEOUT_US: Final = 3_000_000  # shorter than the reply deadline, which gives UNKNOWN


class ReservedMemory:
    """An upper bound on the data that the unapplied dumps and large writes will add.

    A reservation lasts while a batch holds a request that had arrived when it was made. So it does
    not matter how the batches are split, requeued or rejected.
    """

    def __init__(self, turn: Turn, timers: Timers, batches: WriteBatcher) -> None:
        self._turn = turn
        self._batches = batches
        self._reservations: deque[tuple[int, int]] = deque()  # time and size, oldest first
        self._size_bytes = 0
        self._released_in_turn = turn.number
        self._timer = Timer(timers, self._release)

    def try_reserve(self, size_bytes: int, total_bytes_max: int) -> bool:
        """Reserve memory for a write that joins a batch in this turn; return whether it fits."""
        if self._released_in_turn != self._turn.number:
            self._release()
        if self._size_bytes + size_bytes > total_bytes_max:
            return False
        self._reservations.append((self._turn.now, size_bytes))
        self._size_bytes += size_bytes
        self._timer.set_in(_RELEASE_INTERVAL_US)
        return True

    def _release(self) -> None:
        """End the reservations whose writes have left the batches."""
        self._released_in_turn, oldest_at = self._turn.number, self._batches.oldest_received_at
        while self._reservations and self._reservations[0][0] < oldest_at:
            self._size_bytes -= self._reservations.popleft()[1]
        if self._reservations:
            self._timer.set_in(_RELEASE_INTERVAL_US)


class LargeWrites:
    """Background jobs that prepare large writes, and then add them to the next batch."""

    def __init__(self, host: Host, log: ReplicatedLog, machine: KeyValueMachine) -> None:
        self._machine = machine
        self._write_bytes_max = host.settings.limits.write_bytes_max
        self._turn = host.turn
        self._background = host.background
        self._batches = log.batches
        self._reserved = ReservedMemory(host.turn, host.timers, log.batches)
        self._admission = log.admission
        self._deadlines = log.deadlines

    def add(self, connection: ClientConnection, write: PendingWrite, *, may_grow: bool) -> None:
        """Encode a write with very many arguments in the background, and then submit it.

        `may_grow` says whether the write may add data, so that it needs free memory and disk space.
        """
        self._queue_exclusive_reply(connection, write)
        self._background.add(self._encode_and_submit(write, may_grow=may_grow))

    def add_restore(
        self, connection: ClientConnection, write: PendingWrite, requests: Sequence[Request]
    ) -> None:
        """Check the unpacked size of a write's RESTORE dumps in the background, and then submit it.

        `requests` are the commands of a transaction, or the write's only request. The client's
        later requests wait for the reply, so that its next dump is compared with the memory left by
        then.
        """
        self._queue_exclusive_reply(connection, write)
        self._background.add(self._check_size_and_submit(write, requests), write.is_unresolved)

    def reserve_or_require_size_check(self, requests: Sequence[Request]) -> bool:
        """Return whether these requests' RESTORE dumps need a size check; if not, reserve memory.

        They need one if their worst-case unpacked size, plus the memory reserved for writes in
        flight, exceeds the limit.
        """
        dumps = [dump for request in requests if (dump := restore_payload_of(request)) is not None]
        if not dumps:
            return False
        growth_bytes = _EXPANSION_FACTOR_MAX * sum(map(len, dumps))
        bytes_max = min(map(self._unpacked_limit_bytes, dumps))
        return not self._reserved.try_reserve(growth_bytes, bytes_max)

    def may_outgrow_memory(self, requests: Sequence[Request]) -> bool:
        """Return whether a transaction's commands, at their worst, add more data than fits.

        The estimate assumes that each command creates a key, and each argument becomes an element.
        """
        growth_bytes = _NEW_KEY_BYTES_MAX * len(requests)
        for request in requests:
            growth_bytes += _ARGUMENT_BYTES_MAX * len(request) + request_size_bytes(request)
        return growth_bytes > self._machine.hooks.memory_headroom().growth_bytes

    def _reserve_elements(self, request: Request, body_bytes: int) -> ErrorReply | None:
        """Reserve memory for a large write's elements, or return an error.

        `body_bytes` is the size of the encoded request, and each argument is assumed to become one
        element.
        """
        growth_bytes = body_bytes + _ARGUMENT_BYTES_MIN * len(request)
        fits = self._reserved.try_reserve(
            growth_bytes, self._machine.hooks.memory_headroom().growth_bytes
        )
        return None if fits else NEEDS_TOO_MUCH_MEMORY

    def _queue_exclusive_reply(self, connection: ClientConnection, write: PendingWrite) -> None:
        """Queue the write's pending reply, which later requests wait for, with its deadline."""
        connection.add_exclusive(write)
        self._deadlines.add_pending(write)

    def _check_size_and_submit(
        self, write: PendingWrite, requests: Sequence[Request]
    ) -> Steps[None]:
        """Measure a write's dumps incrementally; submit it if they fit, and otherwise reject it.

        The write is also rejected if measuring takes longer than `_SIZE_CHECK_TIMEOUT_US`.
        """
        size_check = self._check_unpacked_size(requests)
        rejection: ErrorReply | None = errors.NOT_PROPOSED
        while self._turn.now < write.received_at + _SIZE_CHECK_TIMEOUT_US:
            try:
                next(size_check)
            except StopIteration as stop:
                rejection = stop.value
                break
            yield
        if rejection is None:
            yield from self._encode_and_submit(write, may_grow=True)
        else:
            write.reject(rejection)

    def _encode_and_submit(self, write: PendingWrite, *, may_grow: bool) -> Steps[None]:
        """Encode a write incrementally, and add it to the next batch if it is still admissible.

        If it may add data (`may_grow`) and has very many arguments, memory is reserved for it
        first. A write that already has a reply, because it has timed out, is dropped.
        """
        (request,) = write.requests
        body = yield from encode_request_in_steps(request)
        # The node's state and the ACL may have changed meanwhile.
        rejection, client = self._admission.check_write(), write.connection
        if isinstance(client, ClientConnection):
            rejection = client.unless_held(rejection, request)
        rejection = rejection or check_current_permissions(write)
        if rejection is None and len(body) > self._write_bytes_max:
            rejection = errors.too_large(len(body), self._write_bytes_max)
        if rejection is None and may_grow and len(request) > ELEMENTS_AT_ONCE:
            rejection = self._reserve_elements(request, len(body))
        if rejection is not None:
            write.reject(rejection)
        elif write.is_unresolved():
            self._batches.add(write, body, may_grow=may_grow)

    def _check_unpacked_size(self, requests: Sequence[Request]) -> Steps[ErrorReply | None]:
        """Measure the unpacked dumps; return an error if their sum is too large, or else None."""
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
        """Return the largest unpacked size allowed for a dump: its own cap, or the free memory."""
        available_bytes = self._admission.policy.available_memory_bytes()
        cap_bytes = value_bytes_max(dump)
        return cap_bytes if available_bytes is None else min(available_bytes, cap_bytes)
