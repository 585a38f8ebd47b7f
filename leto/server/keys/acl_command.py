"""ACL: the command with which clients read and change users.

Responsible for the subcommands. A change goes through the log. Before that, it is checked, and passwords are replaced by their
hashes. So no password gets into the log, not even one that was typed in the place of a rule.
"""

from collections.abc import Iterable
from typing import Final

from leto.control_commands import CONTROL_COMMANDS_LEVEL, control_command
from leto.kv import CHANGE_USERS, errors, help_or_error
from leto.kv.acl import (
    BOOTSTRAP_USER,
    DEFAULT_USER,
    User,
    check_name,
    drop_unsupported_rules,
    hash_passwords_in_rules,
    level_of_rules,
)
from leto.kv.commands.categories import CATEGORIES, commands_in_category
from leto.kv.commands.table import find_command
from leto.kv.errors import PATTERN_TOO_LONG
from leto.kv.generic.glob import PATTERN_BYTES_MAX
from leto.resp import OK, Double, ErrorReply, MapReply, Reply, Request, parse_integer
from leto.server.admin.status import ServerStatus
from leto.server.clients.auth import AclLogEntry
from leto.server.clients.connections import ClientConnection, CommandHandler
from leto.server.host.randomness import SecureRandom
from leto.server.host.timers import Timers
from leto.server.keys.routing import Router

_PASSWORD_BITS: Final = 256
_PASSWORD_BITS_MAX: Final = 4096
RULES_MAX: Final = 1_000
"""Of one user: to add a rule takes time for each that is there."""
_TOO_MANY_RULES: Final = ErrorReply(f"ERR a user has at most {RULES_MAX} rules")
_PATTERN_RULE_PREFIXES: Final = (b"~", b"%", b"&")  # the first characters of rules with patterns
_RETRY_US: Final = 100_000
_DEFAULT_LOG_COUNT: Final = 10
_NO_ACL_FILE: Final = ErrorReply(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via"
    " the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration"
    " file set) in order to store users in the Redis configuration."
)
_INVALID_BIT_COUNT: Final = ErrorReply(
    "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up"
    f" to {_PASSWORD_BITS_MAX}"
)


class AclCommands:
    """Serves the commands that concern users."""

    def __init__(
        self,
        status: ServerStatus,
        timers: Timers,
        router: Router,
        secure_random: SecureRandom,
    ) -> None:
        self._status = status
        self._timers = timers
        self._router = router
        self._access_control = status.access_control
        self._secure_random = secure_random
        self.handlers: Final[dict[str, CommandHandler]] = {"acl": self._serve_acl}

    def bootstrap_default_password(self) -> None:
        """As soon as this node leads, put its -requirepass into the log of a new cluster."""
        password = self._access_control.bootstrap_password
        if password and self._access_control.are_users_unchanged:
            rules = b"resetpass", b"#" + password
            self._router.submit_internal_write(
                control_command(CHANGE_USERS, BOOTSTRAP_USER, DEFAULT_USER, *rules)
            )
            self._timers.call_in(_RETRY_US, self.bootstrap_default_password)

    def warn_if_open(self) -> None:
        """Warn once, as soon as this node knows the users, if clients need no password."""
        raft, turn = self._status.raft, self._status.turn
        if raft is None or raft.leader is None or raft.last_applied < raft.commit_index:
            self._timers.call_in(_RETRY_US, self.warn_if_open)
        elif self._access_control.is_open_to_network:
            remedy = "CONFIG SET requirepass, or listen on 127.0.0.1"
            turn.warn("clients of other machines need no password", remedy=remedy)

    def _serve_acl(self, connection: ClientConnection, request: Request) -> None:
        match request[1].upper(), request[2:]:
            case b"SETUSER", (_, *rules) if _count_rules(rules) > RULES_MAX:
                connection.reply(_TOO_MANY_RULES)
            case b"SETUSER", (name, *rules):
                known = drop_unsupported_rules(rules, self._effective_level)
                self._set_user(connection, name, hash_passwords_in_rules(known))
            case b"DELUSER", (_, *_) as names if DEFAULT_USER in names:
                connection.reply(ErrorReply("ERR The 'default' user cannot be removed"))
            case b"DELUSER", (_, *_) as names:
                self._submit_change(connection, (b"DELUSER", *names))
            case _:
                connection.reply(self._read_only_reply(connection, request))

    @property
    def _effective_level(self) -> int:
        """The command level that the log has, or gets with the next change."""
        machine, consensus = self._status.machine, self._status.cluster_view
        level = machine.command_level
        return level if consensus is None else consensus.target_level(machine, level)

    def set_password(self, connection: ClientConnection, password: bytes) -> None:
        """CONFIG SET requirepass: set the password of the default user; empty: no password."""
        rule = b">" + password if password else b"nopass"
        self._set_user(connection, DEFAULT_USER, hash_passwords_in_rules([b"resetpass", rule]))

    def _set_user(self, connection: ClientConnection, name: bytes, rules: Request) -> None:
        user = self._access_control.users.get(name, User())
        changed = check_name(name) or user.with_rules(rules)
        if isinstance(changed, ErrorReply):
            connection.reply(changed)
        elif any(
            word.lstrip(b"(")[:1] in _PATTERN_RULE_PREFIXES and len(word) > PATTERN_BYTES_MAX
            for rule in rules
            for word in rule.split()
        ):
            connection.reply(PATTERN_TOO_LONG)
        elif _count_rules([bytes(changed)]) > max(RULES_MAX, _count_rules([bytes(user)])):
            connection.reply(_TOO_MANY_RULES)
        else:
            self._submit_change(connection, (b"SETUSER", name, *rules), level_of_rules(rules))

    def _submit_change(
        self, connection: ClientConnection, change: Request, level: int = CONTROL_COMMANDS_LEVEL
    ) -> None:
        """Change users through the log. The client's next commands wait, and are checked by the new rules."""

        def done(reply: Reply) -> Reply:
            connection.resume_requests()
            return reply

        connection.suspend_requests()
        asked = control_command(CHANGE_USERS, *change)
        self._router.submit(connection, asked, done, is_write=True, level=level)

    def _read_only_reply(self, connection: ClientConnection, request: Request) -> Reply:
        """Answer the subcommands that change nothing."""
        access = self._access_control
        match request[1].upper(), request[2:]:
            case b"WHOAMI", ():
                return connection.identity.name
            case b"USERS", ():
                return tuple(access.users)
            case b"LIST", ():
                return tuple(
                    [b"user %b %b" % (name, bytes(user)) for name, user in access.users.items()]
                )
            case b"GETUSER", (name,):
                user = access.users.get(name)
                return None if user is None else MapReply.of(user.describe())
            case b"CAT", () | (_,) as words:
                return _cat_reply(*words)
            case b"GENPASS", () | (_,) as words:
                return self._generate_password(*words)
            case b"DRYRUN", (name, _, *_):
                return self._dry_run(name, request[3:])
            case b"LOG", () | (_,) as words:
                return self._log_reply(*words)
            case b"SAVE" | b"LOAD", ():
                return _NO_ACL_FILE
        return help_or_error(request)

    def _generate_password(self, bits: bytes = b"%d" % _PASSWORD_BITS) -> Reply:
        count = parse_integer(bits)
        if count is None:
            return errors.NOT_AN_INTEGER
        if not 0 < count <= _PASSWORD_BITS_MAX:
            return _INVALID_BIT_COUNT
        digits = (count + 3) // 4
        return self._secure_random.random_bytes(digits).hex()[:digits].encode()

    def _dry_run(self, name: bytes, request: Request) -> Reply:
        user, command = self._access_control.users.get(name), find_command(request[0])
        if user is None:
            return ErrorReply(f"ERR User '{_decode_arg(name)}' not found")
        if command is None:
            return ErrorReply(f"ERR Command '{_decode_arg(request[0])}' not found")
        if not command.accepts_arg_count(len(request)):
            return errors.wrong_arity(command.name)
        denied = user.check_command(command, request)
        if denied is None or denied.reason == "option":  # which SORT itself refuses
            return OK
        return str(denied).encode("utf-8", "surrogateescape")

    def _log_reply(self, word: bytes = b"%d" % _DEFAULT_LOG_COUNT) -> Reply:
        if word.upper() == b"RESET":
            self._access_control.acl_log = []
            return OK
        count = parse_integer(word)
        if count is None:
            return errors.NOT_AN_INTEGER
        return tuple(
            [
                self._describe_log_entry(entry)
                for entry in self._access_control.acl_log[: max(count, 0)]
            ]
        )

    def _describe_log_entry(self, entry: AclLogEntry) -> Reply:
        turn = self._status.turn
        created_ms, updated_ms = [
            turn.unix_ms - (turn.now - at) // 1000 for at in (entry.created_at, entry.updated_at)
        ]
        return MapReply.of(
            {
                b"count": entry.count,
                b"reason": entry.reason.encode(),
                b"context": entry.context.encode(),
                b"object": entry.name,
                b"username": entry.user,
                b"age-seconds": Double((turn.now - entry.updated_at) / 1_000_000),
                b"client-info": entry.client_info.rstrip(),
                b"entry-id": entry.entry_id,
                b"timestamp-created": created_ms,
                b"timestamp-last-updated": updated_ms,
            }
        )


def _count_rules(rules: Iterable[bytes]) -> int:
    """How many rules there are, with those in selectors."""
    return sum([len(rule.split()) for rule in rules])


def _cat_reply(category: bytes = b"") -> Reply:
    if not category:
        return tuple([one.encode() for one in CATEGORIES])
    name = _decode_arg(category).lower()
    if name not in CATEGORIES:
        return ErrorReply(f"ERR Unknown category '{_decode_arg(category)}'")
    return tuple([one.encode() for one in commands_in_category(name)])


def _decode_arg(word: bytes) -> str:
    return word.decode("utf-8", "surrogateescape")
