"""Keyspace events: what clients hear of keys, if CONFIG SET notify-keyspace-events asks for it.

Responsible for what happens to keys being told in Redis's words, as messages of channels. While a
node tells events, it applies the log through `KeyspaceEvents`; else nothing here costs anything.
Whether a command has changed a key is seen from the keyspace, not guessed from the command.

What a script did is told when it has ended: one that needed too much has done nothing.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from leto.kv.commands.key_places import keys_with_flags
from leto.kv.commands.table import Command, command_for
from leto.kv.storage.buckets import Buckets
from leto.kv.types.hashes import Hash
from leto.kv.types.streams.value import Stream
from leto.log_words import CLOCK, DATABASE

if TYPE_CHECKING:
    from collections.abc import Callable

    from leto.kv.machine import KeyValueMachine
    from leto.kv.storage.keyspace import Keyspace, Value
    from leto.resp import Reply, Request
    from leto.steps import Long

ALL: Final = "g$lshzxetd"  # what `A` stands for
SPECIAL: Final = "KEn"

_CLASSES: Final = {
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
_NAMES: Final = {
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
_INTO_FIRST: Final = ["blmove", "brpoplpush", "lmove", "rpoplpush"]  # the second key is told first
# The entries stay as they are, but a consumer may be new.
_SILENT: Final = ["xack", "xautoclaim", "xcfgset", "xclaim", "xnack", "xreadgroup"]
_COLLECTIONS: Final = "lshz"
_CHANGING_EXPIRY: Final = ["hexpire", "hexpireat", "hpexpire", "hpexpireat", "hgetex", "hsetex"]
_FIELD_IS_GONE: Final = 2  # in the reply to HEXPIRE


def parse_classes(text: str) -> str | None:
    """Read what an operator wants to be told, and write it as Redis does; None if it is wrong."""
    if not set(text) <= set(f"A{ALL}{SPECIAL}"):
        return None
    wanted = ALL if "A" in text else "".join([letter for letter in ALL if letter in text])
    special = "".join([letter for letter in SPECIAL if letter in text])
    return ("A" if wanted == ALL else wanted) + special


class KeyspaceEvents:
    """Applies what the log holds to a machine, and tells what happens to keys.

    Args:
        machine: tells messages to clients, too.
        execute: has the machine execute a request for a database, as scripts do.
        classes: which events are wanted, as `parse_classes` has written them.
    """

    def __init__(
        self, machine: KeyValueMachine, execute: Callable[[int, Request], Reply], classes: str
    ) -> None:
        self._machine = machine
        self._execute = execute
        self._wanted = classes.replace("A", ALL)
        self._events: list[tuple[int, str, bytes]] = []  # to be told: database, event, key

    def advance_time(self, stamp_ms: int) -> Long[None] | None:
        """Let time pass, and tell which keys and fields have expired."""
        self._note_expired(stamp_ms + self._machine.correction_ms)
        passing = self._machine.advance_time(stamp_ms)
        self._tell()
        return passing

    def begin(self, request: Request, stamp_ms: int) -> Reply | Long[Reply]:
        """Execute one committed request, and tell what it has done."""
        is_elsewhere = request[0] == DATABASE
        number, inner = (int(request[1]), request[2:]) if is_elsewhere else (0, request)
        if inner[0] == b"COMPARE":  # not applied at once: COMPARE may wait for other nodes
            return self._machine.begin(request, stamp_ms)
        if inner[0] == CLOCK:
            self._note_expired(stamp_ms + int(inner[1]))
        reply = self._observed(number, inner, lambda: self._machine.apply(request, stamp_ms))
        self._tell()
        return reply

    def execute(self, number: int, request: Request) -> Reply:
        """Execute a request out of another one."""
        return self._observed(number, request, lambda: self._execute(number, request))

    def _observed(self, number: int, request: Request, perform: Callable[[], Reply]) -> Reply:
        """Perform a request, and note what becomes of its keys."""
        command = command_for(request)
        if not isinstance(command, Command) or command.group not in _CLASSES:
            return perform()  # a transaction or a script: its commands come by themselves
        keys = [key for key, _ in keys_with_flags(command, request) or ()]
        keyspace = self._machine.keyspace(number)
        if command.name in _SILENT:
            counts = {key: _consumer_count(keyspace, key) for key in keys}
            reply = perform()
            for key, count in counts.items():
                if _consumer_count(keyspace, key) > count:
                    self._note(number, "t", "xgroup-createconsumer", key)
            return reply
        if "write" not in command.flags or not keys:
            return perform()
        is_new = {key: keyspace.get(key) is None for key in keys}
        length = _length(keyspace, keys[0]) if command.name == "xadd" else 0
        due_ms = keyspace.due_ms(keys[0])
        awaited, changed = keyspace.awaited_keys, keyspace.changed_keys
        keyspace.awaited_keys, keyspace.changed_keys = {**awaited, **dict.fromkeys(keys)}, {}
        reply = perform()
        seen = keyspace.changed_keys
        keyspace.awaited_keys = awaited
        keyspace.changed_keys = {**changed, **{key: None for key in seen if key in awaited}}
        if not seen:  # it may have been refused, whatever it looks like
            return reply
        before = len(self._events)
        for key in seen:
            if is_new.get(key) and keyspace.get(key) is not None:
                self._note(number, "n", "new", key)
        names = _names_of(command, request)
        if command.name in _CHANGING_EXPIRY:
            *others, name = _names_of_field_events(command, request, reply, keyspace.get(keys[0]))
            for other in others:
                self._note(number, "h", other, keys[0])
            names = [name]
        names += names[-1:] * (len(keys) - len(names))
        named = list(zip(keys, names, strict=False))
        for key, name in reversed(named) if command.name in _INTO_FIRST else named:
            if key in seen:
                self._note_change(number, keyspace, command, name, key, request)
        if command.name == "increx" and (new_due_ms := keyspace.due_ms(keys[0])) != due_ms:
            self._note(number, "g", "persist" if new_due_ms is None else "expire", keys[0])
        if command.name == "xadd" and keys[0] in seen and _length(keyspace, keys[0]) <= length:
            self._note(number, "t", "xtrim", keys[0])
        if keyspace.undo is not None:
            keyspace.undo.add(partial(self._take_back, before))
        return reply

    def _note_change(
        self,
        number: int,
        keyspace: Keyspace,
        command: Command,
        name: str,
        key: bytes,
        request: Request,
    ) -> None:
        letter = _CLASSES[command.group]
        is_there = keyspace.get(key) is not None
        if is_there or name in {"move_from", "rename_from"}:
            if command.name == "getex":
                letter, name = "g", "persist" if keyspace.due_ms(key) is None else "expire"
            self._note(number, letter, name, key)
            expires = name == "set" and keyspace.due_ms(key) is not None
            if expires and b"KEEPTTL" not in [word.upper() for word in request[3:]]:
                self._note(number, "g", "expire", key)
        else:
            if letter in _COLLECTIONS and not name.endswith("store"):
                self._note(number, letter, name, key)
            self._note(number, "g", "del", key)
        if name == "move_from":
            self._note(int(request[2]), "n", "new", key)
            self._note(int(request[2]), "g", "move_to", key)

    def _note(self, number: int, letter: str, event: str, key: bytes) -> None:
        shows = self._machine.keyspace(number).shows
        if letter in self._wanted and (shows is None or shows(key)):
            self._events.append((number, event, key))

    def _note_expired(self, unix_ms: int) -> None:
        for number, keyspace in self._machine.keyspaces():
            for key, value in keyspace.due_elements(unix_ms):
                self._note(number, "h", "hexpired", key)
                if value.due_count(unix_ms) == len(value):
                    self._note(number, "g", "del", key)
            for key in keyspace.due_by(unix_ms):
                self._note(number, "x", "expired", key)

    def _take_back(self, count: int) -> None:
        del self._events[count:]

    def _tell(self) -> None:
        events, self._events = self._events, []
        for number, event, key in events:
            if "K" in self._wanted:
                self._machine.publish(b"__keyspace@%d__:%b" % (number, key), event.encode(), False)  # noqa: FBT003 - `Publish`
            if "E" in self._wanted:
                self._machine.publish(b"__keyevent@%d__:%b" % (number, event.encode()), key, False)  # noqa: FBT003 - `Publish`


def _consumer_count(keyspace: Keyspace, key: bytes) -> int:
    stream = keyspace.get(key)
    groups = stream.groups.values() if isinstance(stream, Stream) else ()
    return sum([len(group.consumers) for group in groups])


def _length(keyspace: Keyspace, key: bytes) -> int:
    stream = keyspace.get(key)
    return len(stream) if isinstance(stream, Stream) else 0


def _names_of_field_events(
    command: Command, request: Request, reply: Reply, value: Value | None
) -> list[str]:
    """What events are called of a command that has changed when fields of a hash expire.

    A time that has passed deletes the fields.
    """
    words = [word.upper() for word in request]
    at = words.index(b"FIELDS", 2)
    names = request[at + 2 : at + 2 + int(request[at + 1]) * (1 + (command.name == "hsetex"))]
    fields = value.fields if isinstance(value, Hash) else Buckets()
    found = reply if isinstance(reply, tuple) else ()
    if command.name == "hgetex":
        is_gone = any(
            field not in fields
            for field, content in zip(names, found, strict=True)
            if content is not None
        )
        return ["hdel" if is_gone else "hpersist" if b"PERSIST" in words[2:at] else "hexpire"]
    if command.name != "hsetex":
        return ["hdel" if _FIELD_IS_GONE in found else "hexpire"]
    if any(field not in fields for field in names[::2]):
        return ["hset", "hdel"]
    options = words[2:at] + words[at + 2 + len(names) :]
    return ["hset"] if {b"EX", b"PX", b"EXAT", b"PXAT"}.isdisjoint(options) else ["hset", "hexpire"]


def _names_of(command: Command, request: Request) -> list[str]:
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
            return _NAMES.get(name, name).split()
