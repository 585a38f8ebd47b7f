"""The replay of a recorded case on a new machine, whose outcome must be that of redis-server.

A write is also tried in a script, and before, during and after a snapshot. So the rarest branches
of each command meet the code that copies, stores and measures values.
"""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Final

import attrs

from leto.control_commands import level_command
from leto.kv import WATCH, DirtyKeys, KeyValueMachine, in_database
from leto.kv.errors import CommandError
from leto.kv.hooks import NO_NODE_HOOKS
from leto.kv.lua import Sandbox
from leto.kv.requests.blocking import may_block, parse_blocking
from leto.levels import COMMAND_LEVEL
from leto.resp import NULL_ARRAY, OK, RESP3, ErrorReply, Reply, Request, encode_reply
from leto.steps import run_steps, run_to_end
from leto_sim.checkers.state_machine import DETERMINISM, SAME_CONTENT
from leto_sim.systems.layers.kv.calls import is_scriptable
from leto_sim.systems.layers.kv.cases import (
    ANY_REST,
    FIXTURES_CREATED_MS,
    NOW_MS,
    Case,
    CaseOutcome,
    matches,
)
from leto_sim.systems.layers.kv.commands import ClientCommand
from leto_sim.systems.layers.kv.reference import (
    INVALIDATED_IN_TIME,
    MATCHES_REFERENCE,
    REPLIES_MATCH_REDIS,
    WAKES_WAITERS,
)
from leto_sim.systems.layers.kv.replicas import (
    ENTRY_BYTES_MAX,
    check_memory_estimate,
    restored_copy_of,
)
from leto_sim.world.result import PropertyViolated

ONE_COMMAND_SCRIPT: Final = b"return redis.pcall(unpack(ARGV))"


class CaseMachine:
    """A new key-value machine that holds the keys of a case."""

    def __init__(self, case: Case, sandbox: Sandbox, *earlier_requests: Request) -> None:
        """Apply `earlier_requests`, create the case's keys, and advance the clock to its time."""
        self.case = case
        self.command = ClientCommand(0, case.request)
        self.state_machine = KeyValueMachine(sandbox=sandbox)
        entries = (level_command(COMMAND_LEVEL), *earlier_requests), case.setup_requests()
        for index, requests in enumerate(entries, 1):
            self.state_machine.begin_entry(index)
            for request in requests:
                self.state_machine.apply(request, FIXTURES_CREATED_MS)
        run_to_end(self.state_machine.advance_time(NOW_MS))

    def execute(self, *, in_script: bool = False) -> CaseOutcome:
        """Execute the case's command, and return its outcome.

        Raises:
            PropertyViolated: The command has changed a key, but invalidates no client's cache. Or
                it has returned something for which a blocked client would not be woken.
        """
        case, machine = self.case, self.state_machine
        events: list[tuple[bytes, bytes]] = []
        dirty_keys: DirtyKeys = {}

        def publish(channel: bytes, key: bytes, _is_sharded: bool) -> int:  # noqa: FBT001
            """Record a keyspace notification, which has no subscribers."""
            events.append((channel, key))
            return 0

        machine.attach(attrs.evolve(NO_NODE_HOOKS, publish=publish))
        machine.track_dirty_keys(dirty_keys)
        old_tokens = self.watch_tokens()
        would_wait = self._would_wait()
        reply = self.reply(in_script=in_script)
        if would_wait and not in_script and _ends_waiting(case.request, reply):
            raise PropertyViolated(WAKES_WAITERS, f"{self.command} would wait for {reply!r}")
        changed = [
            key
            for key, old, new in zip(case.keys, old_tokens, self.watch_tokens(), strict=True)
            if old != new
        ]
        if any(key not in dirty_keys for key in changed):
            raise PropertyViolated(INVALIDATED_IN_TIME, f"{self.command} changes {changed}")
        return CaseOutcome(
            case.format_reply(encode_reply(reply, case.protocol)),
            "*" if changed else "-",
            case.format_events(events),
            "" if self.command.is_read else case.checksum_of_keys(self.send),
        )

    def _would_wait(self) -> bool:
        """Return whether a server would leave a client that is blocked in this command waiting."""
        request, keyspace = self.case.request, self.state_machine.keyspace(0)
        if not self.command.definition.is_blocking:
            return False
        if not may_block(request):
            request = (request[0], b"BLOCK", b"0", *request[1:])
        try:
            blocking, _ = parse_blocking(keyspace, request)
        except CommandError:
            return False
        return not any(blocking.count_available(keyspace, key, None) for key in blocking.keys)

    def reply(self, *, in_script: bool = False) -> Reply:
        """Execute the case's command with keyspace notifications enabled, and return its reply."""
        machine, request = self.state_machine, self.case.request
        if self.command.is_read:
            return machine.read(request, NOW_MS)
        executor = machine.configure_keyspace_events("AEn")
        machine.begin_entry(3)
        if in_script:
            script = (b"EVAL", ONE_COMMAND_SCRIPT, b"0", *request)
            effects = machine.prepare(NOW_MS, ENTRY_BYTES_MAX)
            [request] = run_steps(effects.rewrite_requests([script]))
        return run_to_end(executor.begin(request, NOW_MS))

    def send(self, db_index: int, request: Request) -> bytes:
        """Execute a read, and return its reply in RESP3."""
        return encode_reply(self.state_machine.read(in_database(db_index, request), NOW_MS), RESP3)

    def watch_tokens(self) -> Sequence[bytes]:
        """Return the WATCH token of each key of the case."""
        return [self.send(0, (WATCH, key)) for key in self.case.keys]


def _ends_waiting(request: Request, reply: Reply) -> bool:
    """Return whether a blocking command has returned new data, or found its group missing."""
    if isinstance(reply, ErrorReply):
        return reply.message.startswith("NOGROUP")
    rereads = request[0] == b"XREADGROUP" and (request[-1] != b">" or b"CLAIM" in request)
    return not rereads and reply not in (None, NULL_ARRAY)


def replay_case(case: Case, recorded: CaseOutcome, sandbox: Sandbox, rng: Random) -> None:
    """Execute a case in one of several ways, and fail unless it has the recorded outcome."""
    machine = CaseMachine(case, sandbox)
    ways = _READ_WAYS if machine.command.is_read else _WRITE_WAYS
    way = rng.choice(list(ways))
    actual = ways[way](machine)
    if not all(
        matches(*texts) or texts[1] == ANY_REST for texts in zip(recorded, actual, strict=True)
    ):
        raise PropertyViolated(
            REPLIES_MATCH_REDIS,
            f"{machine.command} {way} has {actual}, but in Redis {recorded}."
            f" The keys are now {case.read_keys(machine.send)}",
        )


def _execute_after_snapshot(machine: CaseMachine) -> CaseOutcome:
    machine.state_machine = restored_copy_of(machine.state_machine)
    return machine.execute()


def _execute_amid_snapshots(machine: CaseMachine) -> CaseOutcome:
    """Execute a write while one snapshot is open, and read its keys from the next snapshot."""
    original = machine.state_machine
    content, unread_chunks = b"".join(original.snapshot()), original.snapshot()
    outcome = machine.execute()
    if b"".join(unread_chunks) != content:
        raise PropertyViolated(SAME_CONTENT, f"{machine.command} changes an earlier snapshot")
    machine.state_machine = restored_copy_of(original)
    check_memory_estimate(original, machine.state_machine)
    if outcome.keys == machine.case.checksum_of_keys(machine.send):
        return outcome
    raise PropertyViolated(SAME_CONTENT, f"a snapshot loses what {machine.command} has stored")


def _execute_after_dump(machine: CaseMachine) -> CaseOutcome:
    """Execute a command on keys that have been dumped and restored.

    A stream is restored under another name, since its dump lacks some details of its consumers.
    """
    state_machine = machine.state_machine
    for key in machine.case.keys:
        if isinstance(payload := state_machine.read((b"DUMP", key), NOW_MS), bytes):
            name = b"other" if state_machine.type_of(0, key).text == "stream" else key
            ttl = b"%d" % (state_machine.key_expires_at_ms(0, key) or 0)
            request = (b"RESTORE", name, ttl, payload, b"REPLACE", b"ABSTTL")
            if (reply := state_machine.apply(request, NOW_MS)) != OK:
                raise PropertyViolated(MATCHES_REFERENCE, f"the dump of {key!r} gives {reply!r}")
    return machine.execute()


def _execute_in_script(machine: CaseMachine) -> CaseOutcome:
    """Execute a write in a script if that is allowed. Lua converts the reply, so ignore that."""
    if not is_scriptable(machine.command):
        return machine.execute()
    return machine.execute(in_script=True)._replace(reply=ANY_REST)


def _execute_beside_other_key(machine: CaseMachine) -> CaseOutcome:
    """Execute a write on two replicas, of which one has an additional key, as after damage.

    The damage must not spread to other keys, by WATCH tokens that differ.
    """
    damaged = CaseMachine(machine.case, machine.state_machine.sandbox, (b"SADD", b"other", b"a"))
    damaged.reply()
    outcome = machine.execute()
    if damaged.watch_tokens() != machine.watch_tokens():
        raise PropertyViolated(DETERMINISM, f"another key changes WATCH after {machine.command}")
    return outcome


_READ_WAYS: Final[Mapping[str, Callable[[CaseMachine], CaseOutcome]]] = {
    "alone": CaseMachine.execute,
    "after DUMP and RESTORE": _execute_after_dump,
    "after a snapshot": _execute_after_snapshot,
}
_WRITE_WAYS: Final[Mapping[str, Callable[[CaseMachine], CaseOutcome]]] = {
    "after a snapshot": _execute_after_snapshot,
    "amid snapshots": _execute_amid_snapshots,
    "in a script": _execute_in_script,
    "beside another key": _execute_beside_other_key,
}
