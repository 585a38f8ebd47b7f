"""A reference model that gives the replies and contents to expect.

It executes each command alone and with Leto's usual thresholds. It never sees a script, a
transaction, a session or a snapshot. Since it shares the commands' code with the machine under
test, it is itself checked against redis-server's recorded replies, and against rules that hold for
every command.
"""

from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

from leto.control_commands import level_command
from leto.kv import KeyValueMachine, in_database
from leto.kv.commands.request_keys import keys_with_access
from leto.kv.script_effects import has_script
from leto.levels import COMMAND_LEVEL
from leto.resp import (
    RESP2,
    RESP3,
    ErrorReply,
    MapReply,
    Reply,
    Request,
    SetReply,
    decode_reply,
    encode_reply,
)
from leto.steps import run_steps, run_to_end
from leto_sim.runs.limits import usual_constants
from leto_sim.systems.layers.kv.commands import ClientCommand
from leto_sim.systems.layers.kv.replicas import ENTRY_BYTES_MAX
from leto_sim.systems.layers.kv.transcripts import TranscriptStep
from leto_sim.systems.servers.checks.eviction import is_evictable
from leto_sim.systems.servers.clients.redis_client import flatten_reply, strings_in
from leto_sim.world.result import PropertyViolated

REPLIES_MATCH_REDIS: Final = "replies match those recorded from redis-server"
INVALIDATED_IN_TIME: Final = "a client's cache is invalidated when a key changes"
WAKES_WAITERS: Final = "a client that waits for a key is woken when data arrives"
MATCHES_REFERENCE: Final = "replies and data equal those of a reference model"
ERRORS_CHANGE_NOTHING: Final = "a command that fails changes nothing"
WRITES_DECLARED_KEYS: Final = "a command changes only the keys that it declares as written"
EXPIRY_IS_KEPT: Final = (
    "a key keeps its expiry time when it is updated, but not when it is replaced"
)
EXPIRY_IS_INVISIBLE: Final = "a write stores the same value whether or not the key will expire"
NO_DEAD_KEYS: Final = "no key is empty or past its expiry time"

Key: TypeAlias = tuple[int, bytes]  # a database index and a name
Contents: TypeAlias = Mapping[Key, tuple[object, ...]]
"""For each key: its value, its expiry time, and what else can be read about it."""

_READS: Final[Mapping[str, Request]] = {
    "string": (b"GET",),
    "hash": (b"HGETALL",),
    "list": (b"LRANGE", b"0", b"-1"),
    "set": (b"SMEMBERS",),
    "zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    "stream": (b"XRANGE", b"-", b"+"),
}
# The order of these replies depends on the size of buckets.
_UNORDERED: Final = frozenset(
    "hgetall hkeys hvals smembers sinter sunion sdiff keys".split()  # noqa: SIM905
)
# These return any elements of what they read. Only their failures are compared.
_ARBITRARY: Final = frozenset(
    "spop srandmember hrandfield zrandmember randomkey scan sscan hscan zscan dump".split()  # noqa: SIM905
)
# The specifications of these commands' keys do not say what becomes of the expiry time.
_SETTING_EXPIRY: Final = frozenset(
    """expire pexpire expireat pexpireat persist getex getset set setex psetex msetex increx restore
    rename renamenx copy move swapdb""".split()  # noqa: SIM905
)


class KeyValueReference:
    """The reference model, and its contents after the last command."""

    def __init__(self, now_ms: int) -> None:
        """Create the machine with Leto's normal thresholds and the latest command behaviour."""
        self.now_ms = now_ms
        self.contents: Contents = {}
        with usual_constants():
            self._state_machine = KeyValueMachine()
            self._state_machine.apply(level_command(COMMAND_LEVEL), now_ms)

    def advance_time(self, now_ms: int) -> None:
        """Advance the machine's clock, which expires keys, and refresh `contents`."""
        self.now_ms = now_ms
        with usual_constants():
            run_to_end(self._state_machine.advance_time(now_ms))
            self._refresh_contents()

    def execute(self, command: ClientCommand) -> Reply:
        """Execute a command, and return its reply.

        Fail the test if the command changes data although it returns an error, changes a key that
        it does not declare, or mishandles an expiry time. `usual_constants` undoes the test's tiny
        thresholds meanwhile.
        """
        before = self.contents
        with usual_constants():
            if command.is_read:
                return execute_alone(self._state_machine, command, self.now_ms)
            values_without_expiry = self._try_without_expiry(command)
            reply = execute_alone(self._state_machine, command, self.now_ms)
            self._refresh_contents()
        _check_changes(command, reply, before, self.contents)
        _check_expiry_times(command, before, self.contents)
        for key, expected in values_without_expiry.items():
            if (actual := self.contents.get(key, ())[:1]) != expected:
                explanation = f"{command} leaves {actual} in {key}, but would leave {expected} if the key had no expiry time"
                raise PropertyViolated(EXPIRY_IS_INVISIBLE, explanation)
        return reply

    def _try_without_expiry(self, command: ClientCommand) -> Contents:
        """Return what a write would leave in its expiring keys if they had no expiry time.

        Each content holds only the value, or nothing for a deleted key.
        """
        expiring = [
            (db_index, name)
            for (db_index, name), content in self.contents.items()
            if content[1] is not None and db_index == command.db_index and name in command.request
        ]
        if not expiring or "expire" in command.definition.name or has_script(command.request):
            return {}
        fork = self._state_machine.fork()
        for request in (*((b"PERSIST", name) for _, name in expiring), command.request):
            fork.apply(in_database(command.db_index, request), self.now_ms)
        contents = read_checked_contents(fork, self.now_ms)
        return {key: contents.get(key, ())[:1] for key in expiring}

    def configure(self, request: Request) -> None:
        """Apply a control command that changes the replicated settings."""
        self._state_machine.apply(request, self.now_ms)

    def may_evict(self, key: Key) -> bool:
        """Return whether the settings allow the eviction of a key."""
        return is_evictable(self._state_machine, *key)

    def check(self, command: ClientCommand, actual: Reply, *, is_from_lua: bool = False) -> None:
        """Execute a command, and fail unless its reply matches `actual`, from the tested machine.

        SPOP is random, so the reference instead removes the members that the tested machine popped.

        `is_from_lua` says that `actual` has passed through a script, which loses some reply types.
        """
        if command.definition.name == "spop" and (members := strings_in(actual)):
            removal = ClientCommand(command.db_index, (b"SREM", command.request[1], *members))
            expected, actual = self.execute(removal), len(members)
            check_reply(removal, actual, expected)
        else:
            check_reply(command, actual, self.execute(command), is_from_lua=is_from_lua)

    def _refresh_contents(self) -> None:
        """Read all keys of the reference machine into `contents`, checking that none is dead."""
        self.contents = read_checked_contents(self._state_machine, self.now_ms)


def execute_alone(machine: KeyValueMachine, command: ClientCommand, now_ms: int) -> Reply:
    """Execute a command outside any transaction or session, and return its reply.

    If the command comes from a transcript, fail unless the reply matches the one that was recorded
    from redis-server. A script is first replaced by the writes that it makes, as a leader does.
    """
    request = in_database(command.db_index, command.request)
    if command.is_read:
        reply = machine.read(request, now_ms)
    else:
        if has_script(request):  # a transcript's own script
            effects = machine.prepare(now_ms, ENTRY_BYTES_MAX)
            [request] = run_steps(effects.rewrite_requests([request]))
        reply = machine.apply(request, now_ms)
    if command.recorded is not None and not command.recorded.accepts(_as_resp2(reply)):
        explanation = f"{command} returns {reply!r}; Redis returns {command.recorded.reply!r}"
        raise PropertyViolated(REPLIES_MATCH_REDIS, explanation)
    return reply


def check_reply(
    command: ClientCommand, actual: Reply, expected: Reply, *, is_from_lua: bool = False
) -> None:
    """Fail the test unless the replies match, allowing for unordered and random results.

    A reply that has passed through Lua (`is_from_lua`) has lost some of its types, and is compared
    more loosely.
    """
    if encode_reply(actual, RESP3) == encode_reply(expected, RESP3):
        return
    command_name, actual, expected = command.definition.name, _as_resp2(actual), _as_resp2(expected)
    if command_name in _ARBITRARY:
        is_equal = isinstance(actual, ErrorReply) == isinstance(expected, ErrorReply)
    elif command_name in _UNORDERED:
        is_equal = _unordered(actual) == _unordered(expected)
    else:
        expected_step = TranscriptStep(command.request, expected)
        is_equal = is_from_lua and (
            not expected_step.is_scriptable or expected_step.accepts(actual)
        )
    if not is_equal:
        raise PropertyViolated(MATCHES_REFERENCE, f"{command} returns {actual!r}, not {expected!r}")


def _as_resp2(reply: Reply) -> Reply:
    """Return the reply as a RESP2 client would parse it, with maps and sets as plain arrays."""
    return decode_reply(encode_reply(reply, RESP2))


def _unordered(reply: Reply) -> list[str]:
    """Return a reply's scalar values as sorted texts, for a comparison that ignores order."""
    return sorted(map(repr, flatten_reply(reply)))


def _check_changes(command: ClientCommand, reply: Reply, before: Contents, after: Contents) -> None:
    """Fail if a command changed data despite an error, or changed an undeclared key.

    ACL rules and shards rely on the declared keys. The first two items of a key's content are its
    value and its expiry time.
    """
    changed = changed_keys(before, after)
    if changed and isinstance(reply, ErrorReply):
        raise PropertyViolated(
            ERRORS_CHANGE_NOTHING, f"{command} fails with {reply}, but changes {changed}"
        )
    # As in Redis, XREADGROUP changes a consumer group although it only reads its key.
    changed = [key for key in changed if before.get(key, ())[:2] != after.get(key, ())[:2]]
    declared = keys_with_access(command.definition, command.request) if changed else None
    writable = [key for key, access in declared or () if not access.startswith("RO")]
    if declared and any(key not in writable for _, key in changed):
        raise PropertyViolated(WRITES_DECLARED_KEYS, f"{command} changes {changed}")


def _check_expiry_times(command: ClientCommand, before: Contents, after: Contents) -> None:
    """Fail if a write lost the expiry time of a key that it updated, or kept that of an old value.

    The access flag `OW` of a key's specification says that the command overwrites the key. As in
    Redis, the destination of SINTERSTORE lacks that flag.
    """
    if command.definition.name in _SETTING_EXPIRY or has_script(command.request):
        return
    declared = keys_with_access(command.definition, command.request) or ()
    for key in changed_keys(before, after):
        if key in before and key in after:
            is_replaced = command.definition.name == "sinterstore" or any(
                name == key[1] and "OW" in access for name, access in declared
            )
            if after[key][1] != (None if is_replaced else before[key][1]):
                explanation = f"{command} changes {key} from {before[key]} to {after[key]}"
                raise PropertyViolated(EXPIRY_IS_KEPT, explanation)


def changed_keys(before: Contents, after: Contents) -> Sequence[Key]:
    """Return the keys that were added, removed or changed between two copies of the contents."""
    if before is after:
        return ()
    return [key for key in {**before, **after} if before.get(key) != after.get(key)]


def read_checked_contents(machine: KeyValueMachine, now_ms: int) -> Contents:
    """Read all keys as a client would, and fail if one of them is expired or empty.

    Each key's content is (value, expiry time, stream metadata, type name). Only a stream, which has
    metadata, may be empty. While HOLDEXPIRY is in effect, a key rightly outlives its expiry time.
    """
    contents: dict[Key, tuple[object, ...]] = {}
    for db_index, keyspace in list(machine.keyspaces()):
        may_expire = keyspace.expiry_paused_until_ms <= now_ms
        for key in list(keyspace) if keyspace.key_count else ():
            content = contents[db_index, key] = _read_key_content(machine, db_index, key, now_ms)
            expires_at_ms = machine.key_expires_at_ms(db_index, key)
            is_expired = may_expire and expires_at_ms is not None and expires_at_ms < now_ms
            if is_expired or (content[0] in ((), []) and not content[2]):
                explanation = f"at {now_ms}, {key!r} of database {db_index} holds {content}"
                raise PropertyViolated(NO_DEAD_KEYS, explanation)
    return contents


def _read_key_content(
    machine: KeyValueMachine, db_index: int, key: bytes, now_ms: int
) -> tuple[object, ...]:
    """Read a key; return (value, expiry time, a stream's metadata or None, type name).

    Sets and hashes are sorted, and a hash's value includes the expiry times of its fields.
    """

    def read(*request: bytes) -> Reply:
        """Run a read-only command in the key's database."""
        return machine.read(in_database(db_index, request), now_ms)

    type_name = machine.type_of(db_index, key).text
    read_command, *options = _READS[type_name]
    value: object = read(read_command, key, *options)
    stream_metadata: object = None
    if isinstance(value, SetReply):
        value = sorted(strings_in(value))
    elif isinstance(value, MapReply):
        strings = strings_in(value)
        pairs = sorted(zip(strings[::2], strings[1::2], strict=True))
        fields = [field for field, _ in pairs]
        times = read(b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(fields), *fields)
        value = pairs and (pairs, times)
    elif type_name == "stream":
        stream_metadata = encode_reply(
            read(b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"), RESP3
        )
    return value, machine.key_expires_at_ms(db_index, key), stream_metadata, type_name
