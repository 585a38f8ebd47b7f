"""Keyspace events: what clients hear of keys, if CONFIG SET notify-keyspace-events asks for it.

Responsible for what happens to keys being told in Redis's words, as messages of channels. While a
node tells events, it applies the log through `KeyspaceEvents`; else nothing here costs anything.
Whether a command has changed a key is seen from the keyspace, not guessed from the command.

What a script did is told when it has ended: one that needed too much has done nothing.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from leto.control_commands import CLOCK, DATABASE
from leto.kv.commands.key_specs import keys_with_flags
from leto.kv.commands.table import Command, command_for
from leto.kv.storage.buckets import BucketedDict
from leto.kv.types.hashes import Hash
from leto.kv.types.streams.value import Stream

if TYPE_CHECKING:
    from collections.abc import Callable

    from leto.kv.machine import KeyValueMachine
    from leto.kv.storage.keyspace import Keyspace, Value
    from leto.resp import Reply, Request
    from leto.steps import Incremental

ALL_EVENT_CLASSES: Final = "g$lshzxetd"  # what `A` stands for
SPECIAL_EVENT_CLASSES: Final = "KEn"

_EVENT_CLASS_BY_GROUP: Final = {
    "string": "$",
    "bitmap": "$",
    "hyperloglog": "$",
    "list": "l",
    "set": "s",
    "hash": "h",
    "sorted-set": "z",
    "geo": "z",
    "stream": "t",
    "generic": "g",
}
# What an event is called if not like the command; for two keys, if the second one's differs.
_EVENT_NAMES: Final = {
    **dict.fromkeys(["decr", "decrby", "incr"], "incrby"),
    **dict.fromkeys(
        ["bitop", "getset", "mset", "msetex", "msetnx", "psetex", "setex", "setnx"], "set"
    ),
    **dict.fromkeys(["expireat", "pexpire", "pexpireat"], "expire"),
    **dict.fromkeys(["georadius", "georadiusbymember"], "georadiusstore"),
    **dict.fromkeys(["hmset", "hsetnx"], "hset"),
    **dict.fromkeys(["rename", "renamenx"], "rename_from rename_to"),
    "bitfield": "setbit",
    "copy": "copy_to",
    "increx": "incrby",
    "geoadd": "zadd",
    "lpushx": "lpush",
    "move": "move_from",
    "pfmerge": "pfadd",
    "rpoplpush": "rpop lpush",
    "rpushx": "rpush",
    "hgetdel": "hdel",
    "smove": "srem sadd",
    "sort": "sortstore",
    "xackdel": "xdel",
    "xdelex": "xdel",
    "zincrby": "zincr",
}
_DESTINATION_FIRST_COMMANDS: Final = [
    "blmove",
    "brpoplpush",
    "lmove",
    "rpoplpush",
]  # the second key is told first
# The entries stay as they are, but a consumer may be new.
_CONSUMER_ONLY_COMMANDS: Final = ["xack", "xautoclaim", "xcfgset", "xclaim", "xnack", "xreadgroup"]
_COLLECTION_EVENT_CLASSES: Final = "lshz"
_FIELD_EXPIRY_COMMANDS: Final = [
    "hexpire",
    "hexpireat",
    "hpexpire",
    "hpexpireat",
    "hgetex",
    "hsetex",
]
_FIELD_DELETED: Final = 2  # in the reply to HEXPIRE


def parse_event_classes(text: str) -> str | None:
    """Read what an operator wants to be told, and write it as Redis does; None if it is wrong."""
    if not set(text) <= set(f"A{ALL_EVENT_CLASSES}{SPECIAL_EVENT_CLASSES}"):
        return None
    wanted = (
        ALL_EVENT_CLASSES
        if "A" in text
        else "".join([letter for letter in ALL_EVENT_CLASSES if letter in text])
    )
    special = "".join([letter for letter in SPECIAL_EVENT_CLASSES if letter in text])
    return ("A" if wanted == ALL_EVENT_CLASSES else wanted) + special


class KeyspaceEvents:
    """Applies what the log holds to a machine, and tells what happens to keys.

    Args:
        machine: tells messages to clients, too.
        execute: has the machine execute a request for a database, as scripts do.
        classes: which events are wanted, as `parse_event_classes` has written them.
    """

    def __init__(
        self, machine: KeyValueMachine, execute: Callable[[int, Request], Reply], classes: str
    ) -> None:
        self._machine = machine
        self._execute = execute
        self._enabled_classes = classes.replace("A", ALL_EVENT_CLASSES)
        self._pending_events: list[tuple[int, str, bytes]] = []  # to be told: database, event, key

    def advance_time(self, stamp_ms: int) -> Incremental[None] | None:
        """Let time pass, and tell which keys and fields have expired."""
        self._record_expirations(stamp_ms + self._machine.correction_ms)
        passing = self._machine.advance_time(stamp_ms)
        self._publish_events()
        return passing

    def begin(self, request: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
        """Execute one committed request, and tell what it has done."""
        is_not_leader = request[0] == DATABASE
        number, inner = (int(request[1]), request[2:]) if is_not_leader else (0, request)
        if inner[0] == b"COMPARE":  # not applied at once: COMPARE may wait for other nodes
            return self._machine.begin(request, stamp_ms)
        if inner[0] == CLOCK:
            self._record_expirations(stamp_ms + int(inner[1]))
        reply = self._execute_and_record(
            number, inner, lambda: self._machine.apply(request, stamp_ms)
        )
        self._publish_events()
        return reply

    def execute(self, number: int, request: Request) -> Reply:
        """Execute a request out of another one."""
        return self._execute_and_record(number, request, lambda: self._execute(number, request))

    def _execute_and_record(
        self, number: int, request: Request, perform: Callable[[], Reply]
    ) -> Reply:
        """Perform a request, and note what becomes of its keys."""
        command = command_for(request)
        if not isinstance(command, Command) or command.group not in _EVENT_CLASS_BY_GROUP:
            return perform()  # a transaction or a script: its commands come by themselves
        keys = [key for key, _ in keys_with_flags(command, request) or ()]
        keyspace = self._machine.keyspace(number)
        if command.name in _CONSUMER_ONLY_COMMANDS:
            counts = {key: _consumer_count(keyspace, key) for key in keys}
            reply = perform()
            for key, count in counts.items():
                if _consumer_count(keyspace, key) > count:
                    self._record_event(number, "t", "xgroup-createconsumer", key)
            return reply
        if "write" not in command.flags or not keys:
            return perform()
        is_new = {key: keyspace.get(key) is None for key in keys}
        length = _stream_length(keyspace, keys[0]) if command.name == "xadd" else 0
        due_ms = keyspace.expires_at_ms(keys[0])
        awaited, changed = keyspace.blocking_keys, keyspace.ready_keys
        keyspace.blocking_keys, keyspace.ready_keys = {**awaited, **dict.fromkeys(keys)}, {}
        reply = perform()
        seen = keyspace.ready_keys
        keyspace.blocking_keys = awaited
        keyspace.ready_keys = {**changed, **{key: None for key in seen if key in awaited}}
        if not seen:  # it may have been refused, whatever it looks like
            return reply
        before = len(self._pending_events)
        for key in seen:
            if is_new.get(key) and keyspace.get(key) is not None:
                self._record_event(number, "n", "new", key)
        names = _event_names(command, request)
        if command.name in _FIELD_EXPIRY_COMMANDS:
            *others, name = _field_event_names(command, request, reply, keyspace.get(keys[0]))
            for other in others:
                self._record_event(number, "h", other, keys[0])
            names = [name]
        names += names[-1:] * (len(keys) - len(names))
        named = list(zip(keys, names, strict=False))
        for key, name in reversed(named) if command.name in _DESTINATION_FIRST_COMMANDS else named:
            if key in seen:
                self._record_key_change(number, keyspace, command, name, key, request)
        if command.name == "increx" and (new_due_ms := keyspace.expires_at_ms(keys[0])) != due_ms:
            self._record_event(number, "g", "persist" if new_due_ms is None else "expire", keys[0])
        if (
            command.name == "xadd"
            and keys[0] in seen
            and _stream_length(keyspace, keys[0]) <= length
        ):
            self._record_event(number, "t", "xtrim", keys[0])
        if keyspace.undo is not None:
            keyspace.undo.add(partial(self._truncate_events, before))
        return reply

    def _record_key_change(
        self,
        number: int,
        keyspace: Keyspace,
        command: Command,
        name: str,
        key: bytes,
        request: Request,
    ) -> None:
        letter = _EVENT_CLASS_BY_GROUP[command.group]
        is_there = keyspace.get(key) is not None
        if is_there or name in {"move_from", "rename_from"}:
            if command.name == "getex":
                letter, name = "g", "persist" if keyspace.expires_at_ms(key) is None else "expire"
            self._record_event(number, letter, name, key)
            expires = name == "set" and keyspace.expires_at_ms(key) is not None
            if expires and b"KEEPTTL" not in [word.upper() for word in request[3:]]:
                self._record_event(number, "g", "expire", key)
        else:
            if letter in _COLLECTION_EVENT_CLASSES and not name.endswith("store"):
                self._record_event(number, letter, name, key)
            self._record_event(number, "g", "del", key)
        if name == "move_from":
            self._record_event(int(request[2]), "n", "new", key)
            self._record_event(int(request[2]), "g", "move_to", key)

    def _record_event(self, number: int, letter: str, event: str, key: bytes) -> None:
        shows = self._machine.keyspace(number).key_filter
        if letter in self._enabled_classes and (shows is None or shows(key)):
            self._pending_events.append((number, event, key))

    def _record_expirations(self, unix_ms: int) -> None:
        for number, keyspace in self._machine.keyspaces():
            for key, value in keyspace.collections_with_expired_elements(unix_ms):
                self._record_event(number, "h", "hexpired", key)
                if value.count_expired(unix_ms) == len(value):
                    self._record_event(number, "g", "del", key)
            for key in keyspace.keys_expiring_by(unix_ms):
                self._record_event(number, "x", "expired", key)

    def _truncate_events(self, count: int) -> None:
        del self._pending_events[count:]

    def _publish_events(self) -> None:
        events, self._pending_events = self._pending_events, []
        for number, event, key in events:
            if "K" in self._enabled_classes:
                self._machine.publish(b"__keyspace@%d__:%b" % (number, key), event.encode(), False)  # noqa: FBT003 - `Publish`
            if "E" in self._enabled_classes:
                self._machine.publish(b"__keyevent@%d__:%b" % (number, event.encode()), key, False)  # noqa: FBT003 - `Publish`


def _consumer_count(keyspace: Keyspace, key: bytes) -> int:
    stream = keyspace.get(key)
    groups = stream.groups.values() if isinstance(stream, Stream) else ()
    return sum([len(group.consumers) for group in groups])


def _stream_length(keyspace: Keyspace, key: bytes) -> int:
    stream = keyspace.get(key)
    return len(stream) if isinstance(stream, Stream) else 0


def _field_event_names(
    command: Command, request: Request, reply: Reply, value: Value | None
) -> list[str]:
    """What events are called of a command that has changed when fields of a hash expire.

    A time that has passed deletes the fields.
    """
    words = [word.upper() for word in request]
    at = words.index(b"FIELDS", 2)
    names = request[at + 2 : at + 2 + int(request[at + 1]) * (1 + (command.name == "hsetex"))]
    fields = value.fields if isinstance(value, Hash) else BucketedDict()
    found = reply if isinstance(reply, tuple) else ()
    if command.name == "hgetex":
        is_gone = any(
            field not in fields
            for field, content in zip(names, found, strict=True)
            if content is not None
        )
        return ["hdel" if is_gone else "hpersist" if b"PERSIST" in words[2:at] else "hexpire"]
    if command.name != "hsetex":
        return ["hdel" if _FIELD_DELETED in found else "hexpire"]
    if any(field not in fields for field in names[::2]):
        return ["hset", "hdel"]
    options = words[2:at] + words[at + 2 + len(names) :]
    return ["hset"] if {b"EX", b"PX", b"EXAT", b"PXAT"}.isdisjoint(options) else ["hset", "hexpire"]


def _event_names(command: Command, request: Request) -> list[str]:
    """What the events of a command are called, key by key; the last one's name is that of the rest."""
    words = [word.decode("utf-8", "replace").lower() for word in request]
    name = command.name
    if "blocking" in command.flags:  # in a transaction or a script, where it does not wait
        name = name.removeprefix("b")
        words = words[1:] if name.endswith("mpop") else words  # the timeout comes first there
    match name:
        case "lmove":
            return [f"{words[3][0]}pop", f"{words[4][0]}push"]
        case "lmpop":
            return ["lpop" if words[2 + int(words[1])] == "left" else "rpop"]
        case "zmpop":
            return [f"zpop{words[2 + int(words[1])]}"]
        case "increx" if "byfloat" in words[2:]:
            return ["incrbyfloat"]
        case "zadd" if "incr" in words[2:-2]:
            return ["zincr"]
        case "xgroup":
            return [f"xgroup-{words[1]}"]
        case _:
            return _EVENT_NAMES.get(name, name).split()
