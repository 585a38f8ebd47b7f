"""Users: who may do what, in the rules of Redis's ACL.

Responsible for what a rule changes, for writing a user down as ACL LIST does, and for judging a
command with its keys and channels. Users are replicated like keys: each is a text in a keyspace of
its own, so snapshots have them, and every node judges alike.

Invariants:
    1. A password is here as its SHA-256 alone. The node that a client has told one hashes it before
       it goes anywhere (`hash_passwords_in_rules`).
    2. A cluster whose users were never changed has one, `default`, who may do everything.
"""

from __future__ import annotations

import re
from functools import lru_cache
from hashlib import blake2b, sha256
from itertools import pairwise
from typing import TYPE_CHECKING, Final

import attrs

from leto.control_commands import CONTROL_COMMANDS_LEVEL
from leto.kv.commands.categories import CATEGORIES, categories_of
from leto.kv.commands.key_specs import keys_with_access
from leto.kv.commands.table import NEWEST_OPTIONS_LEVEL, Command, command_for, find_command
from leto.kv.generic.glob import compile_glob
from leto.kv.requests.classify import session_inner_request
from leto.kv.storage.databases import USERS_DB, Databases
from leto.resp import OK, ErrorReply, MapReply, SetReply

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from leto.resp import Reply, Request

DEFAULT_USER: Final = b"default"

_HASH: Final = re.compile(rb"[0-9a-f]{64}")
_PATTERN: Final = re.compile(rb"(?:~|%([RWrw]+)~)(.*)", re.DOTALL)
_SPACE: Final = re.compile(rb"[\s\0]")

_SYNTAX: Final = "Syntax error"
_UNKNOWN_COMMAND: Final = "Unknown command or category name in ACL"
_NO_SUCH_PASSWORD: Final = "The password you are trying to remove from the user does not exist"  # noqa: S105 - a text
_INVALID_HASH: Final = (
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal"
    " characters"
)
_FIRST_ARG_UNSUPPORTED: Final = "Allowing first-arg of a subcommand is not supported"
_PATTERN_AFTER_WILDCARD: Final = (
    "Adding a pattern after the * pattern (or the 'all{0}' flag) is not valid and does not have any"
    " effect. Try 'reset{0}' to start with an empty list of {1}"
)
_INVALID_USERNAME: Final = ErrorReply("ERR Usernames can't contain spaces or null characters")
BOOTSTRAP_USER: Final = b"FOUND"


@attrs.frozen
class Denial:
    """What a user may not: a `command`, a `key`, a `channel` or an `option` of SORT, and which."""

    reason: str
    name: bytes

    @property
    def error_in_script(self) -> ErrorReply:
        """What a script gets that has tried it."""
        if self.reason == "option":
            return self.error
        return ErrorReply(
            f"ERR The user executing the script can't {_SCRIPT_DENIAL_TEXTS[self.reason]}"
        )

    def __str__(self) -> str:
        does = "run" if self.reason == "command" else "access"
        shown = self.name.decode("utf-8", "surrogateescape")
        return f"This user has no permissions to {does} the '{shown}' {self.reason}"

    @property
    def error(self) -> ErrorReply:
        """What a client is told whose command it was."""
        if self.reason == "option":  # it may lead to any key
            option = self.name.decode()
            return ErrorReply(
                f"ERR {option} option of SORT denied due to insufficient ACL permissions."
            )
        if self.reason == "command":
            what = f"run the '{self.name.decode()}' command"
        else:
            what = f"access one of the {self.reason}s used as arguments"
        return ErrorReply(f"NOPERM this user has no permissions to {what}")


class InvalidRule(ValueError):
    """An ACL rule is not valid; the text is Redis's."""


@attrs.frozen(kw_only=True)
class Selector:
    """Commands with the keys and channels that they may touch."""

    commands: tuple[bytes, ...] = (b"-@all",)  # of those that fit a command the last one counts
    keys: tuple[tuple[bytes, str], ...] = ()  # patterns, each with `R`, `W` or `RW`
    channels: tuple[bytes, ...] = ()
    _allowed_cache: dict[str, bool] = attrs.field(factory=dict, init=False, eq=False, repr=False)

    @property
    def allows_all(self) -> bool:
        """Whether nothing is refused."""
        return (self.commands, self.keys, self.channels) == _ALL_PERMISSIONS

    def with_rule(self, rule: bytes) -> Selector:
        """Return the selector that results from one more rule.

        Raises:
            WrongRule: it is none.
        """
        rule = _RULE_ALIASES.get(rule.lower(), rule)
        if rule == b"resetkeys":
            return attrs.evolve(self, keys=())
        if rule == b"resetchannels":
            return attrs.evolve(self, channels=())
        match rule[:1]:
            case b"~" | b"%":
                return attrs.evolve(self, keys=_with_key(self.keys, rule))
            case b"&":
                return attrs.evolve(self, channels=_with_channel(self.channels, rule[1:]))
            case b"+" | b"-":
                return attrs.evolve(self, commands=_with_command(self.commands, rule.lower()))
        raise InvalidRule(_SYNTAX)

    def check_command(self, command: Command, request: Request) -> Denial | None:
        """Why a request is refused."""
        asked = command.subcommand_of(request)
        if "no_auth" not in command.flags and not self._allows_command(asked, request):
            return Denial("command", asked.name.encode())
        if self.keys != _ALL_KEYS and not self._allows_all_keys_fast(command, request):
            for key, access in keys_with_access(command, request) or ():
                if not self.allows_key(key, access):
                    return Denial("key", key)
            for option in _sort_pattern_options(command, request):
                return Denial("option", option)
        if self.channels != _ALL_CHANNELS:
            for channel in _channels_of(command, request):
                if not self.allows_channel(channel, is_pattern=command.name == "psubscribe"):
                    return Denial("channel", channel)
        return None

    def _allows_all_keys_fast(self, command: Command, request: Request) -> bool:
        """Whether that is clear without looking closely, as for most requests."""
        return "movablekeys" not in command.flags and all(
            any(may == "RW" and _matches_glob(pattern, key) for pattern, may in self.keys)
            for key in command.keys_of(request)
        )

    def allows_key(self, key: bytes, access: str) -> bool:
        """Whether a key may be touched so, in the words of `key_places`."""
        words = access.split()
        needed = {"R"} if "access" in words else set()
        if not {"insert", "delete", "update"}.isdisjoint(words):
            needed.add("W")
        return any(needed <= set(may) and _matches_glob(pattern, key) for pattern, may in self.keys)

    def allows_channel(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Whether a channel may be used; a pattern of channels must be allowed as it stands."""
        if is_pattern:
            return channel in self.channels or b"*" in self.channels
        return any(_matches_glob(pattern, channel) for pattern in self.channels)

    def format_rules(self) -> tuple[bytes, bytes, bytes]:
        """The commands, the keys and the channels as rules."""
        keys = [(b"~" if may == "RW" else b"%%%b~" % may.encode()) + key for key, may in self.keys]
        channels = [b"&" + channel for channel in self.channels]
        return b" ".join(self.commands), b" ".join(keys), b" ".join(channels)

    def __bytes__(self) -> bytes:
        commands, keys, channels = self.format_rules()
        if self.channels != _ALL_CHANNELS:
            channels = b"resetchannels " + channels
        return b" ".join(part.strip() for part in (keys, channels, commands) if part)

    def _allows_command(self, command: Command, request: Request) -> bool:
        name = command.name
        if name not in self._allowed_cache:
            self._allowed_cache[name] = _is_allowed(self.commands, command)
        if not self._allowed_cache[name] and len(request) > 1:
            # Once rules could name a command's first argument, `+select|0`, and still do.
            return b"+%b|%b" % (name.encode(), request[1].lower()) in self.commands
        return self._allowed_cache[name]


@attrs.frozen(kw_only=True)
class User:
    """A user, but for the name."""

    is_enabled: bool = False
    needs_no_password: bool = False
    passwords: tuple[bytes, ...] = ()  # their hashes
    selectors: tuple[Selector, ...] = (Selector(),)  # the first has the user's own rules

    @property
    def allows_all(self) -> bool:
        """Whether no command is refused."""
        return self.selectors[0].allows_all

    @property
    def allows_anonymous(self) -> bool:
        """Whether anyone can be this user."""
        return self.is_enabled and self.needs_no_password

    def accepts_password_hash(self, proof: bytes | None) -> bool:
        """Whether a client may be this user that has said the password of this hash, or none."""
        return self.is_enabled and (self.needs_no_password or proof in self.passwords)

    def check_command(self, command: Command, request: Request) -> Denial | None:
        """Why a request is refused: by every selector, in the words of the one that came closest."""
        if command.name == "session" and (performed := session_inner_request(request)):
            rejection = self.check(performed)
            if rejection is not None:
                return rejection
        admission: list[Denial] = []
        for selector in self.selectors:
            rejection = selector.check_command(command, request)
            if rejection is None:
                return None
            admission.append(rejection)
        return max(admission, key=lambda denied: _DENIAL_PRIORITY.index(denied.reason))

    def check(self, request: Request) -> Denial | None:
        """Why the user may not send a request; None if the user may, or if the request is not a command."""
        command = command_for(request)
        return self.check_command(command, request) if isinstance(command, Command) else None

    def may_subscribe(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Whether the user may be subscribed to a channel, or to a pattern."""
        return any(one.allows_channel(channel, is_pattern=is_pattern) for one in self.selectors)

    def with_rules(self, rules: Sequence[bytes]) -> User | ErrorReply:
        """Return the user that results from these rules, or the error about a wrong rule."""
        merged = _merge_selector_rules(rules)
        if isinstance(merged, ErrorReply):
            return merged
        user = self
        for rule in merged:
            try:
                user = user._with_rule(rule)
            except InvalidRule as wrong:
                shown = rule.decode("utf-8", "surrogateescape")
                return ErrorReply(f"ERR Error in ACL SETUSER modifier '{shown}': {wrong}")
        return user

    def __bytes__(self) -> bytes:
        words = [b"on" if self.is_enabled else b"off"]
        words += [b"nopass"] if self.needs_no_password else []
        words += [b"#" + password for password in self.passwords]
        words.append(bytes(self.selectors[0]))
        words += [b"(%b)" % bytes(selector) for selector in self.selectors[1:]]
        return b" ".join(words)

    def describe(self) -> dict[bytes, Reply]:
        """What ACL GETUSER tells."""
        (commands, keys, channels), *others = [one.format_rules() for one in self.selectors]
        flags = [b"on" if self.is_enabled else b"off"]
        flags += [b"nopass"] if self.needs_no_password else []
        return {
            b"flags": SetReply(tuple(flags)),
            b"passwords": self.passwords,
            b"commands": commands,
            b"keys": keys,
            b"channels": channels,
            b"selectors": tuple(
                MapReply.of({b"commands": parts[0], b"keys": parts[1], b"channels": parts[2]})
                for parts in others
            ),
        }

    def _with_rule(self, rule: bytes) -> User:
        change = _USER_RULES.get(rule.lower())
        if change is not None:
            return change(self)
        if rule[:1] in {b"#", b"!"}:
            return self._with_password(rule)
        if rule[:1] == b"(":
            selector = Selector()
            for one in rule[1:-1].split():
                selector = selector.with_rule(one)
            return attrs.evolve(self, selectors=(*self.selectors, selector))
        own, *others = self.selectors
        return attrs.evolve(self, selectors=(own.with_rule(rule), *others))

    def _with_password(self, rule: bytes) -> User:
        password = rule[1:]
        if not _HASH.fullmatch(password):
            raise InvalidRule(_INVALID_HASH)
        if rule[:1] == b"#":
            kept = tuple(dict.fromkeys([*self.passwords, password]))
            return attrs.evolve(self, passwords=kept, needs_no_password=False)
        if password not in self.passwords:
            raise InvalidRule(_NO_SUCH_PASSWORD)
        kept = tuple(one for one in self.passwords if one != password)
        return attrs.evolve(self, passwords=kept)


def check_name(name: bytes) -> ErrorReply | None:
    """Return why a user cannot have this name, or None."""
    return _INVALID_USERNAME if _SPACE.search(name) else None


def hash_password(password: bytes) -> bytes:
    """What is kept of a password."""
    return sha256(password).hexdigest().encode()


def hash_passwords_in_rules(rules: Iterable[bytes]) -> tuple[bytes, ...]:
    """Replace each password in these rules with its hash."""
    kinds = {b">": b"#", b"<": b"!"}
    return tuple(
        kinds[rule[:1]] + hash_password(rule[1:]) if rule[:1] in kinds else rule for rule in rules
    )


# Commands of Redis's that Leto lacks: clients name them in rules all the same.
_UNSUPPORTED_COMMANDS: Final = (
    "debug failover migrate pfdebug pfselftest restore-asking shutdown module|load"
    " module|loadex module|unload cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|delslots"
    " cluster|count-failure-reports cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget"
    " cluster|links cluster|meet cluster|replicate cluster|reset"
    " cluster|saveconfig cluster|set-config-epoch cluster|setslot"
)
# Those that nodes of a lower command level lack, and would not find in their log.
_UNSUPPORTED_BELOW_LEVEL_4: Final = (
    " cluster|getkeysinslot cluster|replicas cluster|slaves memory|doctor raft|found script|debug"
    " sentinel|myid sentinel|slaves"
)
_REDIS_VERSION_BELOW_LEVEL_4: Final = (7, 2)  # commands up to that version of Redis


def drop_unsupported_rules(rules: Iterable[bytes], command_level: int) -> tuple[bytes, ...]:
    """Leave out the rules about commands that some node of the cluster lacks."""
    names = (
        _UNSUPPORTED_COMMANDS
        if command_level >= NEWEST_OPTIONS_LEVEL
        else _UNSUPPORTED_COMMANDS + _UNSUPPORTED_BELOW_LEVEL_4
    )
    lacking = [f"{sign}{name}".encode() for name in names.split() for sign in "+-"]
    return tuple([rule for rule in rules if rule.lower() not in lacking])


def level_of_rules(rules: Iterable[bytes]) -> int:
    """The command level of the nodes that know every command which the rules name."""
    for rule in rules:
        word = rule.strip(b"()")
        container, _, subcommand = word[1:].partition(b"|")
        command = find_command(container) if word[:1] in {b"+", b"-"} else None
        if command and subcommand:
            command = command.subcommand_of((container, subcommand))
        if command and tuple(map(int, command.since.split(".")[:2])) > _REDIS_VERSION_BELOW_LEVEL_4:
            return NEWEST_OPTIONS_LEVEL
    return CONTROL_COMMANDS_LEVEL


class Users:
    """The users of a machine, in one of its keyspaces."""

    def __init__(self, databases: Databases) -> None:
        self._databases = databases
        self._fingerprint: int | None = None  # unless they have changed since it was asked for

    def __getitem__(self, name: bytes) -> User | None:
        users = self._databases.get_if_used(USERS_DB)
        text = users.get(name) if users is not None else None
        if isinstance(text, bytes):
            return _parse_user(text)
        return UNRESTRICTED_USER if name == DEFAULT_USER else None

    def __iter__(self) -> Iterator[tuple[bytes, User]]:
        """List them by name."""
        for name in sorted({DEFAULT_USER, *(self._databases.get_if_used(USERS_DB) or ())}):
            user = self[name]
            assert user is not None, "it was just listed"
            yield name, user

    @property
    def fingerprint(self) -> int:
        """A hash of all users, which is equal on nodes that have equal users."""
        if self._fingerprint is None:
            text = b"\n".join([b"%b %b" % (name, bytes(user)) for name, user in self])
            self._fingerprint = int.from_bytes(blake2b(text, digest_size=8).digest(), "big")
        return self._fingerprint

    def copy(self) -> Users:
        """A copy whose changes leave these users as they are."""
        copy = Users(Databases())
        users = self._databases.get_if_used(USERS_DB) or ()
        for name in users:
            copy._databases[USERS_DB].put(name, bytes(self[name] or User()))
        return copy

    def on_restored(self) -> None:
        """A snapshot has replaced the users: forget their fingerprint."""
        self._fingerprint = None

    @property
    def are_default(self) -> bool:
        """Whether they were never changed."""
        users = self._databases.get_if_used(USERS_DB)
        return users is None or not users.key_count

    def change(self, request: Request) -> Reply:
        """SETUSER name rule ... | DELUSER name ...; the rules have no passwords.

        FOUND name rule ... is SETUSER, but does nothing once there are users.
        """
        self._fingerprint = None
        subcommand, name, *rules = request
        if subcommand == BOOTSTRAP_USER and not self.are_default:
            return OK
        users = self._databases[USERS_DB]
        if subcommand == b"DELUSER":
            return sum([users.pop(one) is not None for one in dict.fromkeys(request[1:])])
        changed = (self[name] or User()).with_rules(rules)
        if isinstance(changed, ErrorReply):
            return changed
        users.put(name, bytes(changed))
        return OK


@lru_cache(maxsize=1024)
def _parse_user(text: bytes) -> User:
    user = User().with_rules(text.split(b" "))
    assert isinstance(user, User), "it was written by a user"
    return user


# --- rules ------------------------------------------------------------------------------------


def _merge_selector_rules(rules: Sequence[bytes]) -> list[bytes] | ErrorReply:
    """Join the words of each selector, `(` to `)`, to one rule."""
    merged: list[bytes] = []
    opened = b""
    for rule in rules:
        if opened:
            merged[-1] += b" " + rule
        else:
            merged.append(rule)
            opened = rule if rule[:1] == b"(" else b""
        if opened and rule[-1:] == b")":
            opened = b""
    if opened:
        shown = opened.decode("utf-8", "surrogateescape")
        return ErrorReply(f"ERR Unmatched parenthesis in acl selector starting at '{shown}'.")
    return merged


def _with_key(keys: tuple[tuple[bytes, str], ...], rule: bytes) -> tuple[tuple[bytes, str], ...]:
    if rule == b"~*":
        return _ALL_KEYS
    if keys == _ALL_KEYS:
        raise InvalidRule(_PATTERN_AFTER_WILDCARD.format("keys", "patterns"))
    found = _PATTERN.fullmatch(rule)
    if found is None or _SPACE.search(rule):
        raise InvalidRule(_SYNTAX)
    letters, pattern = found.groups()
    known = dict(keys)
    may = "".join(sorted({*known.get(pattern, ""), *(letters or b"RW").decode().upper()}))
    if pattern not in known:
        return (*keys, (pattern, may))
    known[pattern] = may
    return tuple(known.items())


def _with_channel(channels: tuple[bytes, ...], pattern: bytes) -> tuple[bytes, ...]:
    if pattern == b"*":
        return _ALL_CHANNELS
    if channels == _ALL_CHANNELS:
        raise InvalidRule(_PATTERN_AFTER_WILDCARD.format("channels", "channels"))
    if _SPACE.search(pattern):
        raise InvalidRule(_SYNTAX)
    return channels if pattern in channels else (*channels, pattern)


def _with_command(rules: tuple[bytes, ...], rule: bytes) -> tuple[bytes, ...]:
    """Add a rule; what it makes void is dropped."""
    name = rule[1:].decode("utf-8", "replace")
    if name == "@all":
        return (rule,)
    if name[:1] == "@":
        is_known = name[1:] in CATEGORIES
    else:
        command = find_command(name.partition("|")[0].encode())
        argument = name.partition("|")[2]
        is_known = command is not None
        if command is not None and argument and command.subcommands:
            if name.rpartition("|")[0] in command.subcommands:
                raise InvalidRule(_FIRST_ARG_UNSUPPORTED)
            is_known = name in command.subcommands
        elif argument:
            is_known = is_known and rule[:1] == b"+"
    if not is_known:
        raise InvalidRule(_UNKNOWN_COMMAND)
    first, *others = rules
    kept = [
        one for one in others if one[1:] != rule[1:] and not one[1:].startswith(rule[1:] + b"|")
    ]
    return (first, *kept, rule)


# --- requests ---------------------------------------------------------------------------------


def _is_allowed(rules: tuple[bytes, ...], command: Command) -> bool:
    name, categories = command.name, categories_of(command)
    groups = {"@all", name, name.partition("|")[0], *[f"@{one}" for one in categories]}
    return next(rule[:1] == b"+" for rule in reversed(rules) if rule[1:].decode() in groups)


def _sort_pattern_options(command: Command, request: Request) -> Request:
    """The options of SORT that let it look elsewhere."""
    if command.name not in {"sort", "sort_ro"}:
        return ()
    options = [(option.upper(), pattern) for option, pattern in pairwise(request[2:])]
    return tuple(
        [option for option, p in options if option == b"GET" or (option == b"BY" and b"*" in p)]
    )


def _channels_of(command: Command, request: Request) -> Request:
    if command.name in {"publish", "spublish"}:
        return request[1:2]
    return request[1:] if command.name in {"subscribe", "psubscribe", "ssubscribe"} else ()


@lru_cache(maxsize=1024)
def _compile_cached(pattern: bytes) -> re.Pattern[bytes]:
    return compile_glob(pattern)


def _matches_glob(pattern: bytes, name: bytes) -> bool:
    return pattern == b"*" or _compile_cached(pattern).fullmatch(name) is not None


_ALL_KEYS: Final = ((b"*", "RW"),)
_ALL_CHANNELS: Final = (b"*",)
_ALL_PERMISSIONS: Final = ((b"+@all",), _ALL_KEYS, _ALL_CHANNELS)
_SCRIPT_DENIAL_TEXTS: Final = {
    "command": "run this command or subcommand",
    "key": "access at least one of the keys mentioned in the command arguments",
    "channel": "publish to the channel mentioned in the command",
}
_DENIAL_PRIORITY: Final = (*_SCRIPT_DENIAL_TEXTS, "option")
_RULE_ALIASES: Final = {
    b"allkeys": b"~*",
    b"allchannels": b"&*",
    b"allcommands": b"+@all",
    b"nocommands": b"-@all",
}
_USER_RULES: Final[dict[bytes, Callable[[User], User]]] = {
    b"on": lambda user: attrs.evolve(user, is_enabled=True),
    b"off": lambda user: attrs.evolve(user, is_enabled=False),
    b"nopass": lambda user: attrs.evolve(user, needs_no_password=True, passwords=()),
    b"resetpass": lambda user: attrs.evolve(user, needs_no_password=False, passwords=()),
    b"reset": lambda _: User(),
    b"clearselectors": lambda user: attrs.evolve(user, selectors=user.selectors[:1]),
    b"sanitize-payload": lambda user: user,  # RESTORE takes nothing that it has not checked
    b"skip-sanitize-payload": lambda user: user,
}
UNRESTRICTED_USER: Final = User(
    is_enabled=True,
    needs_no_password=True,
    selectors=(Selector(commands=(b"+@all",), keys=_ALL_KEYS, channels=_ALL_CHANNELS),),
)
