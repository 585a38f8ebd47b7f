"""The leader's check that a request fits in memory, before its log entry is proposed.

Every node applies every entry, and again after each restart, so an entry must never need more
memory than the nodes have. For most writes, the size of the request bounds that memory. The others,
such as SETBIT, SUNIONSTORE and scripts, get a *trial*: a dry run on a fork of the state machine,
whose meter (`leto.kv.storage.meter`) enforces memory limits. `leto.kv.script_effects` replaces a
request that fails its trial with the error reply, and discards a transaction that contains it.

Invariant: only the leader reads a limit or a memory estimate, and only before it proposes an entry.
"""

from typing import Final

from leto.kv.commands.request_keys import keys_with_flags
from leto.kv.commands.table import Command, Kind, command_for
from leto.kv.errors import call_or_error_reply
from leto.kv.requests.classify import may_grow, session_inner_request
from leto.kv.requests.envelope import split_database, unwrap_envelope
from leto.kv.requests.transactions import TRANSACTION, decode_requests
from leto.kv.state import KeyValueState
from leto.kv.storage.collection import Collection
from leto.kv.storage.meter import NEEDS_TOO_MUCH_MEMORY, ResourceMeter
from leto.resp import ErrorReply, Reply, Request

ENTRY_TOO_SLOW: Final = ErrorReply(
    "TRYAGAIN too many slow commands at once, not applied: send fewer in a transaction or pipeline"
)

_ENTRY_WORK_MAX: Final = 40_000_000  # several seconds; after this, no more trials begin
# A script may exceed the limit by this much if it deletes as much before it ends.
_SCRIPT_OVERDRAFT_BYTES: Final = 1 << 20

_STRING_READERS: Final = frozenset({"get", "getdel", "getex", "getset", "mget", "set"})
# With a count, these return any number of elements.
_COUNTED_POPS: Final = frozenset(
    b"LPOP RPOP SPOP ZPOPMIN ZPOPMAX LMPOP ZMPOP BLMPOP BZMPOP".split()
)
# The writes of these groups store at most the members of their keys, each at this multiple of its
# size, including temporary values.
_MEMBER_GROUPS: Final = frozenset({"geo", "set", "sorted-set"})
_MEMBER_EXPANSION_MAX: Final = 5


def needs_trial(meter: ResourceMeter, request: Request, *, is_queued: bool = False) -> bool:
    """Return whether a write, or a transaction with writes, can need far more memory than its size.

    `is_queued` means that the request is part of such a transaction, where even reads run on every
    node. Scripts are not considered here, because they always run on the fork.

    `command.needs_memory_check` tells whether a request can store much more than its arguments.
    Long strings may be stored in pages, which a command must copy in order to return the string.
    Commands without Redis's `fast` flag can have large replies.
    """
    request = unwrap_envelope(request)
    if request[0] == TRANSACTION:
        queued_requests = decode_requests(request[2])
        return any(needs_trial(meter, queued, is_queued=True) for queued in queued_requests)
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return False
    if command.name == "session":
        inner_request = session_inner_request(request)
        return bool(inner_request) and (
            _may_pop_many(inner_request) or needs_trial(meter, inner_request)
        )
    if returns_string(command):
        is_returned = command.name != "set" or b"GET" in map(bytes.upper, request[3:])
        return meter.has_paged_strings and is_returned
    if command.needs_memory_check is not None and command.needs_memory_check(request):
        return True
    copies_elements = command.group == "stream" and "fast" not in command.flags
    is_slow_read = command.kind is Kind.READ and "fast" not in command.flags
    return is_queued and (is_slow_read or copies_elements or command.needs_memory_check is not None)


def _may_pop_many(request: Request) -> bool:
    """Return whether a request is a pop with more arguments than a key, such as a count.

    A plain pop needs no trial, because its reply takes the place of the elements that it removes.
    A session, however, also encodes and decodes the reply, which takes several times as much.
    """
    return bool(request[2:]) and request[0].upper() in _COUNTED_POPS


def returns_string(command: Command) -> bool:
    """Return whether a command can return a whole string, so that it has to join its pages."""
    return command.name in _STRING_READERS


class MemoryGuard:
    """The memory and work budgets for the trial runs of the requests in one log entry.

    Args:
        machine: The leader's machine, which has applied the whole log.
    """

    def __init__(self, machine: KeyValueState) -> None:
        """Take the budgets from the machine's headroom: the memory that one entry may still use.

        There is one budget for stored data, one for replies and temporary values, and one for CPU
        work.
        """
        headroom = machine.hooks.memory_headroom()
        self._data_bytes_max = machine.data_bytes + headroom.growth_bytes
        self._temporary_bytes_max = headroom.temporary_bytes
        self._temporary_bytes_left = headroom.temporary_bytes  # less the replies that are kept
        self._entry_work = 0
        self._others_work = 0  # the part that precedes the current request
        self._old_data_bytes = self._old_work = 0  # of the fork, when the current trial began

    def reset_reply_budget(self) -> None:
        """Reset the budget for temporary memory, because the replies so far are no longer held.

        Call this between requests, but not within a transaction.
        """
        self._temporary_bytes_left = self._temporary_bytes_max

    def begin_request(self) -> None:
        """Count further work as that of a new request. A transaction is one request."""
        self._others_work = self._entry_work

    def count_work(self, work: int) -> None:
        """Count work that the fork has done outside of a trial."""
        self._entry_work += work

    @property
    def is_entry_too_slow(self) -> bool:
        """True if the requests of this entry have used up its budget, so no trial may begin."""
        return self._entry_work > _ENTRY_WORK_MAX

    @property
    def is_request_too_slow(self) -> bool:
        """True if the current request would have used up that budget even if it were alone."""
        return self._entry_work - self._others_work > _ENTRY_WORK_MAX

    def surely_fits(self, fork: KeyValueState, request: Request) -> bool:
        """Return whether the sizes of a request's keys show that it fits, without a trial.

        This saves the leader from computing a large union or intersection twice.

        This applies only to set, sorted set and geo commands that store a computed result
        (`needs_memory_check`). They need at most `_MEMBER_EXPANSION_MAX` times the size of their
        inputs.
        """
        db_index, inner = split_database(request)
        command = command_for(inner)
        if isinstance(command, ErrorReply) or command.group not in _MEMBER_GROUPS:
            return False
        keyspace = fork.keyspace(db_index)
        values = [keyspace.get(key) for key, _ in keys_with_flags(command, inner) or ()]
        input_bytes = sum([value.size_bytes for value in values if isinstance(value, Collection)])
        bytes_left = min(self._data_bytes_max - fork.data_bytes, self._temporary_bytes_left)
        return (
            command.needs_memory_check is not None
            and _MEMBER_EXPANSION_MAX * input_bytes < bytes_left
        )

    def begin_trial(self, fork: KeyValueState, *, is_script: bool) -> None:
        """Set the fork's memory limits for the next request, and note its current size and work.

        A script may exceed the data limit by `_SCRIPT_OVERDRAFT_BYTES` while it runs, because it
        may delete data before it ends. `meter.refusal`, the error for an exceeded limit, is
        cleared.
        """
        meter = fork.meter
        self._old_data_bytes, self._old_work = fork.data_bytes, meter.work_done
        data_bytes_max = max(self._data_bytes_max, self._old_data_bytes)
        meter.data_bytes_max = data_bytes_max + _SCRIPT_OVERDRAFT_BYTES * is_script
        meter.temporary_bytes_left, meter.refusal = self._temporary_bytes_left, None
        meter.growth_bytes_left = meter.data_bytes_max - self._old_data_bytes

    def end_script_trial(self, fork: KeyValueState) -> ErrorReply | None:
        """Remove the limits. Return the error if the script must not be applied, or else None.

        A `temporary_bytes_left` of None turns all limits off. `meter.refusal` is the error for a
        limit that was exceeded during the trial.
        """
        fork.meter.temporary_bytes_left = None
        if fork.data_bytes > max(self._data_bytes_max, self._old_data_bytes):
            return NEEDS_TOO_MUCH_MEMORY
        return fork.meter.refusal

    def end_command_trial(
        self, fork: KeyValueState, request: Request, reply: Reply
    ) -> ErrorReply | None:
        """Remove the limits, and deduct the command's work and reply size from the budgets.

        Return the error if the command must not be applied, or else None.

        `meter.refusal` is the error for a limit that was exceeded; `reserve_for_reply` sets it if
        the reply does not fit. A `temporary_bytes_left` of None turns all limits off.
        """
        meter = fork.meter
        if fork.data_bytes > meter.data_bytes_max and may_grow(request):
            meter.refusal = NEEDS_TOO_MUCH_MEMORY
        if meter.refusal is None:
            meter.temporary_bytes_left = self._temporary_bytes_left
            call_or_error_reply(meter.reserve_for_reply, reply)
            self._temporary_bytes_left = meter.temporary_bytes_left
        self._entry_work += meter.work_done - self._old_work
        meter.temporary_bytes_left = None
        return meter.refusal
