"""A reference model that predicts the reply to each operation of simulated clients.
It executes the operations in the order of the committed log, and after each change records
the replies to all possible reads as a new state. A position is an index into those states.

The model executes the commands as the client has sent them, one by one, and never sees a script, a
transaction, a session or a snapshot.

Invariants:
    1. An operation takes effect at most once, and never after a reply has rejected it.
    2. If all clocks are right, the log's time is not ahead of them, so no key expires early. Nor
       is it behind by more than the delay of a message for each new leader.
    3. A write does not enter the log long after its client was told that its outcome is unknown.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile
from typing import Final

import attrs

from leto.control_commands import CLOCK, DATABASE, LEVEL
from leto.kv import KeyValueMachine, in_database, may_grow
from leto.kv.requests.envelope import CHANGE_USERS, DENY_GROWTH
from leto.raft.entries import Command, Entry
from leto.raft.types import Index
from leto.resp import NULL_ARRAY, RESP2, ErrorReply, Reply, Request, decode_reply, encode_reply
from leto.server.log import batches
from leto.steps import run_to_end
from leto_sim.systems.servers.checks.eviction import apply_and_check_eviction, is_eviction
from leto_sim.systems.servers.checks.key_comparison import client_requests_in
from leto_sim.systems.servers.checks.reply_checker import (
    NO_LATE_WRITES,
    ONLY_REQUESTED_APPLIED,
    REFUSED_NEVER_APPLIED,
)
from leto_sim.systems.servers.checks.server_log import timestamp_of
from leto_sim.systems.servers.model.operations import (
    TOKEN,
    ClientOperation,
    OperationGenerator,
    Wrapping,
)
from leto_sim.systems.servers.model.true_clock import EXPIRES_IN_TIME, TIME_SLACK_MS, TrueClock
from leto_sim.world.result import PropertyViolated

_PROMISED_DEADLINE_MS: Final = 10_000  # after UNKNOWN; a run may shrink the server's own timeout
GRANT: Final = b"allkeys"
"""The ACL rule that gives the guest user access to the keys. Any other change revokes it."""


@attrs.frozen
class State:
    """The state that clients may observe at one position of the committed log."""

    index: Index  # of the log entry that has led to it
    replies: Mapping[tuple[int, Request], Reply]  # by database and read
    expiries_ms: Mapping[tuple[int, bytes], int]  # by database and key
    admits_guest: bool


class LogReplay:
    """One shard's committed log, and a machine that executes it as it was logged.

    Its replies tell whether a logged request was turned down, for example because a watched key had
    changed.
    """

    def __init__(self, inherited: Sequence[Entry] = ()) -> None:
        """Start with the entries that the shard has inherited from its parent at a split."""
        self.entries: list[Entry] = []  # from index 1
        self.state_machine = KeyValueMachine()
        for entry in inherited:
            self.append(entry)

    def append(self, entry: Entry) -> Sequence[tuple[Request, Reply]]:
        """Apply the next entry at the leader's timestamp in it; return its requests and replies."""
        self.entries.append(entry)
        if not isinstance(entry.payload, Command):
            return ()
        data, machine = entry.payload.data, self.state_machine
        machine.begin_entry(entry.id.index)
        run_to_end(machine.advance_time(timestamp_of(data)))
        return [
            (request, self._apply(request, timestamp_of(data)))
            for request in client_requests_in(data)
        ]

    def _apply(self, request: Request, timestamp_ms: int) -> Reply:
        """Apply a request and return its reply. For EVICT, return the evicted keys instead."""
        if is_eviction(request):
            return apply_and_check_eviction(self.state_machine, request, timestamp_ms)
        return self.state_machine.apply(request, timestamp_ms)


class ReferenceModel:
    """The reference model, with the list of states that the committed operations have led to."""

    def __init__(
        self,
        workload: OperationGenerator,
        find_operation: Callable[[bytes], ClientOperation | None],
        true_clock: TrueClock | None,
    ) -> None:
        """Start with one state, that of an empty database.

        Args:
            workload: The keys and the reads that each state records.
            find_operation: Returns the operation that has the given unique token.
            true_clock: The true time; None if some simulated clocks are wrong.
        """
        self.states: list[State] = []
        self.messages: list[bytes] = []  # all that were published
        self.evicted_keys: set[bytes] = set()
        self.true_clock = true_clock  # None if some clocks are wrong
        self._workload = workload
        self._find_operation = find_operation
        self._state_machine = KeyValueMachine()
        self._timestamp_ms = 0
        self._admits_guest = False
        self._record_state(0)

    @property
    def position(self) -> int:
        """The position of the newest state."""
        return len(self.states) - 1

    def position_at(self, index: Index) -> int:
        """Return the position in `states` of the newest state at or before log entry `index`."""
        return bisect_right(self.states, index, key=lambda state: state.index) - 1

    def apply(self, entry: Entry, log: LogReplay) -> None:
        """Append a committed entry to its shard's log, and execute the operations in it.

        Requests that failed or were aborted are skipped. Internal requests change the command level
        (the version of the commands' behaviour), the clock or the ACL users, or evict keys. A
        client's operation is recognized by the unique token in its arguments.

        An internal request is (`DATABASE`, database index, name, arguments...). The ACL user
        `guest` has access if the latest change of users grants all keys.
        """
        requests_and_replies, index = log.append(entry), entry.id.index
        if not isinstance(entry.payload, Command):
            return
        self._timestamp_ms = max(self._timestamp_ms, timestamp_of(entry.payload.data))
        self._advance_time(index)
        for request, reply in requests_and_replies:
            if isinstance(reply, ErrorReply) or reply is NULL_ARRAY:
                if _has_failed_to_grow(request, reply):
                    self._execute_until_growth(request, index)
                continue
            if request[0] == DATABASE and request[2] in (LEVEL, CLOCK):
                self._state_machine.apply(request, self._timestamp_ms)
                self._advance_time(index)
                if request[2] == CLOCK:
                    self._record_state(index)  # the correction itself may have expired keys
            elif request[0] == DATABASE and request[2] == CHANGE_USERS:
                self._admits_guest = GRANT in request or b"~*" in request
                self._record_state(index)
            elif is_eviction(request) and isinstance(reply, tuple):
                self._delete_evicted(int(request[3]), reply, index)
            # The reply of a script may contain older tokens, but its own comes first.
            elif token := TOKEN.search(b" ".join(request)):
                self._execute(self._find_operation(token.group()), index, log)

    def _execute_until_growth(self, script_request: Request, index: Index) -> None:
        """Execute a script's commands up to the first that can add data, which has failed.

        Below command level 3, the earlier writes of such a script remain, as the manual says.
        """
        token = TOKEN.search(b" ".join(script_request))
        if token is None or (operation := self._find_operation(token.group())) is None:
            return
        self._run_commands(
            operation.db_index,
            [*takewhile(lambda command: not may_grow(command), operation.commands)],
        )
        self._record_state(index)

    def _delete_evicted(self, db_index: int, keys: Sequence[Reply], index: Index) -> None:
        """Delete the keys that log entry `index` has evicted, and record the new state."""
        for key in keys:
            assert isinstance(key, bytes), "`LogReplay` returns the evicted keys"
            self._run_command(db_index, (b"DEL", key))
            self.evicted_keys.add(key)
        if keys:
            self._record_state(index)

    def _advance_time(self, index: Index) -> None:
        """Advance the model's clock to the latest timestamp in the log, as of entry `index`.

        Record a new state if keys have expired. Fail the run if that clock is ahead of the true
        time.
        """
        key_count_before = self._state_machine.key_count
        run_to_end(self._state_machine.advance_time(self._timestamp_ms))
        if self._state_machine.key_count != key_count_before:
            self._record_state(index)
        if self.true_clock is not None:
            ahead_ms = self._state_machine.unix_ms - self.true_clock.unix_ms
            if ahead_ms > TIME_SLACK_MS:
                raise PropertyViolated(
                    EXPIRES_IN_TIME,
                    f"the time in entry {index} is {ahead_ms} ms ahead of the true time",
                )

    def _execute(self, operation: ClientOperation | None, index: Index, log: LogReplay) -> None:
        """Execute a client's write that was found in entry `index` of a shard's log.

        Store in `operation` the expected replies and its position, which is the index of the
        resulting state in `states`. Fail the run if the client was told that it was rejected, or if
        it was already executed and is not a retry in a session.
        """
        if operation is None or not operation.writes:
            return
        if operation.position is not None:
            if operation.wrapping is Wrapping.SESSION:
                return  # a retry
            raise PropertyViolated(
                ONLY_REQUESTED_APPLIED, f"{operation} is applied a second time, in entry {index}"
            )
        if operation.rejection is not None:
            explanation = f"{operation} was rejected with {operation.rejection!r}, but is applied in entry {index}"
            raise PropertyViolated(REFUSED_NEVER_APPLIED, explanation)
        self._check_time_of_write(operation, index, log)
        operation.results = self._run_commands(operation.db_index, operation.commands)
        self._record_state(index)
        operation.position = self.position

    def _check_time_of_write(
        self, operation: ClientOperation, index: Index, log: LogReplay
    ) -> None:
        """Check that a write's log time is neither before its sending, nor long after its timeout.

        The attempts of a session's write cannot be told apart, so it is not checked.
        """
        if self.true_clock is None or operation.wrapping is Wrapping.SESSION:
            return
        log_time_ms, lag_max_ms = self._state_machine.unix_ms, self.true_clock.lag_max_ms
        behind_ms = operation.sent_at_ms - log_time_ms
        if lag_max_ms is not None and behind_ms > lag_max_ms:
            raise PropertyViolated(EXPIRES_IN_TIME, f"entry {index} is {behind_ms} ms behind")
        # The model's time is the latest of all shards, which may have advanced since the append.
        appended_at_ms = log.state_machine.unix_ms
        late_ms = appended_at_ms - (operation.given_up_at_ms or appended_at_ms)
        if late_ms > min(batches.APPEND_TIMEOUT_MS, _PROMISED_DEADLINE_MS) + TIME_SLACK_MS:
            explanation = f"{operation} is in entry {index}, {late_ms} ms after the reply UNKNOWN"
            raise PropertyViolated(NO_LATE_WRITES, explanation)

    def _run_commands(self, db_index: int, commands: Sequence[Request]) -> Sequence[Reply]:
        """Execute commands, record the messages that they publish, and return their replies."""
        self.messages += [command[2] for command in commands if command[0] == b"PUBLISH"]
        return [self._run_command(db_index, command) for command in commands]

    def _run_command(self, db_index: int, command: Request) -> Reply:
        """Execute a command, and return its reply as a client would parse it."""
        run = (
            self._state_machine.read
            if command in self._workload.reads
            else self._state_machine.apply
        )
        return decode_reply(
            encode_reply(run(in_database(db_index, command), self._timestamp_ms), RESP2)
        )

    def _record_state(self, index: Index) -> None:
        """Append a state with the current reply to every read, as of log entry `index`."""
        replies = {
            (db_index, read): self._run_command(db_index, read)
            for db_index in self._workload.db_indexes
            for read in self._workload.reads
        }
        expiries_ms = {
            (db_index, key): expiry_ms
            for db_index in self._workload.db_indexes
            for key in self._workload.keys
            if (expiry_ms := self._state_machine.key_expires_at_ms(db_index, key)) is not None
        }
        self.states.append(State(index, replies, expiries_ms, self._admits_guest))


def _has_failed_to_grow(request: Request, reply: Reply) -> bool:
    """Return whether a logged script has failed because memory or a disk was full."""
    if DENY_GROWTH not in request or not isinstance(reply, ErrorReply):
        return False
    return request[request.index(DENY_GROWTH) + 1].decode() in reply.message
