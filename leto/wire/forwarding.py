"""What a node that follows has its leader do for its clients.

Responsible for four words: a batch of writes for the log (`ForwardedBatch`), and why one was not
taken (`BatchRejected`); an operator's order (`ForwardedAdminCommand`), and its answer (`AdminCommandResponse`).
That a batch was taken needs no word: the log tells.
"""

from enum import IntEnum
from struct import Struct
from typing import Final

import attrs

from leto.raft.types import Term
from leto.wire.values import (
    U32,
    U64,
    Parts,
    Reader,
    blob_parts,
    read_blob,
    text_parts,
    validate_counter,
)

_BATCH: Final = Struct(">QQQQB")  # term, life, number, users, and these:
BATCH_DATA_OFFSET: Final = _BATCH.size + U32.size
_MAY_GROW: Final = 1
_HAS_SCRIPTS: Final = 2
_IS_WITHDRAWN: Final = 4
_REJECTED: Final = Struct(">QH")  # number, reason


@attrs.frozen(kw_only=True)
class ForwardedBatch:
    """Writes of the sender's clients, to be put into the log in this term or never.

    With `is_withdrawn` there are none: the batch of that number is not to be put there any more, if
    the leader has not done so. Version 1.1 of the wire did not know this, nor `until_ms`.
    """

    term: Term
    incarnation: int  # of the sender's process
    batch_id: int  # of its batches in that life: one that comes again is the same
    acl_fingerprint: int  # the fingerprint of the users by which the sender has judged its clients
    may_grow: bool  # the data, by any of the writes
    has_scripts: bool = False  # which the leader has to run before it proposes them
    # The ticket and the requests, as the log has them: see `leto.server.log.entries`.
    data: bytes
    # The batch may be part of an entry whose stamp is not a later; 0: of any.
    until_ms: int = 0
    is_withdrawn: bool = False
    # CRC-32 of long data, if it is known.
    checksum: int | None = attrs.field(default=None, eq=False)


class RejectionCode(IntEnum):
    """What the sender may do about it."""

    FINAL = 0  # tell its clients the reason
    LATER = 1  # send the writes again a little later, as another batch
    GROWTH = 2  # send those again that make no data larger, and refuse the others


@attrs.frozen
class BatchRejected:
    """A batch is not in the log, and never will be."""

    batch_id: int
    code: RejectionCode
    reason: str  # the error that clients are told


@attrs.frozen
class ForwardedAdminCommand:
    """An operator's command that only the leader can carry out, in RESP."""

    request_id: int
    request: bytes


@attrs.frozen
class AdminCommandResponse:
    """The reply to an order, in RESP3."""

    request_id: int
    reply: bytes


def put_batch(batch: ForwardedBatch) -> Parts:
    """The body of a ForwardedBatch."""
    flags = _MAY_GROW * batch.may_grow | _HAS_SCRIPTS * batch.has_scripts
    flags |= _IS_WITHDRAWN * batch.is_withdrawn
    numbers = _BATCH.pack(
        batch.term, batch.incarnation, batch.batch_id, batch.acl_fingerprint, flags
    )
    return [numbers, *blob_parts(batch.data, batch.checksum), U64.pack(batch.until_ms)]


def read_batch(reader: Reader) -> ForwardedBatch:
    """Undoes `put_batch`."""
    term, life, number, users, flags = reader.unpack(_BATCH)
    return ForwardedBatch(
        term=validate_counter(term),
        incarnation=life,
        batch_id=number,
        acl_fingerprint=users,
        may_grow=bool(flags & _MAY_GROW),
        has_scripts=bool(flags & _HAS_SCRIPTS),
        is_withdrawn=bool(flags & _IS_WITHDRAWN),
        data=read_blob(reader),
        until_ms=reader.number(U64) if reader.remaining else 0,
    )


def put_batch_rejected(refused: BatchRejected) -> Parts:
    """The body of a BatchRefused."""
    return [_REJECTED.pack(refused.batch_id, refused.code), *text_parts(refused.reason)]


def read_batch_rejected(reader: Reader) -> BatchRejected:
    """Undoes `put_batch_rejected`; a code that this version does not know is final."""
    number, code = reader.unpack(_REJECTED)
    known = RejectionCode(code) if code in _CODES else RejectionCode.FINAL
    return BatchRejected(number, known, reader.text())


def put_admin_command(order: ForwardedAdminCommand) -> Parts:
    """The body of a ForwardedOrder."""
    return [U64.pack(order.request_id), *blob_parts(order.request)]


def read_admin_command(reader: Reader) -> ForwardedAdminCommand:
    """Undoes `put_admin_command`."""
    return ForwardedAdminCommand(reader.number(U64), read_blob(reader))


def put_admin_response(answer: AdminCommandResponse) -> Parts:
    """The body of an OrderAnswered."""
    return [U64.pack(answer.request_id), *blob_parts(answer.reply)]


def read_admin_response(reader: Reader) -> AdminCommandResponse:
    """Undoes `put_admin_response`."""
    return AdminCommandResponse(reader.number(U64), read_blob(reader))


_CODES: Final = frozenset(int(code) for code in RejectionCode)
