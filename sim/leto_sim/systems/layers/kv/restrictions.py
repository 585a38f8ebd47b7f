"""The reasons for which the machine may reject a valid command: ACL rules, and a lack of space.

Each class decides, without Leto's own code for that, whether a rejection is permitted or required.
The reference model does not get a rejected command, so the command must have had no effect.
"""

from fnmatch import fnmatchcase
from random import Random
from typing import Final

import attrs

from leto.control_commands import control_command
from leto.kv import Kind, deny_growth
from leto.kv.commands.categories import categories_of
from leto.kv.commands.request_keys import keys_with_access
from leto.kv.requests.envelope import CHANGE_USERS
from leto.kv.requests.normalize import normalize
from leto.kv.storage.meter import NEEDS_TOO_MUCH_MEMORY, Headroom
from leto.resp import ErrorReply, Reply, Request
from leto.server.log.errors import OUT_OF_MEMORY
from leto_sim.systems.layers.kv.commands import ClientCommand
from leto_sim.world.result import PropertyViolated

SCRIPTS_OBEY_ACL: Final = "a script may do exactly what its user's rules allow"
FULL_NODE_ONLY_SHRINKS: Final = "a full node rejects the scripts that add data, and no others"
GUEST: Final = b"guest"

_DISK_FULL: Final = ErrorReply("MISCONF the disk is full")
_KEY_PATTERNS: Final = (b"*", b"*", b"*1", b"*2", b"s*")
_CATEGORIES: Final = ("write", "read", "fast", "slow", "keyspace")
_ACCESS_FLAGS: Final = ("access", "insert", "update", "delete")
_DENIAL_TEXTS: Final = ("ACL failure in script", "insufficient ACL permissions")


@attrs.define
class Guest:
    """A model of the ACL user `guest`. A user who does not exist may do nothing."""

    exists: bool = False
    _denied_categories: list[str] = attrs.Factory(list)
    _permissions: dict[bytes, str] = attrs.Factory(dict)  # `R`, `W` or both, by key pattern

    def draw_change(self, rng: Random) -> Request:
        """Make a random change to the model, and return the log request for the same change."""
        if not rng.randrange(10):
            self.exists, self._denied_categories, self._permissions = False, [], {}
            return control_command(CHANGE_USERS, b"DELUSER", GUEST)
        rules: list[bytes] = []
        if not self.exists or not rng.randrange(3):
            self.exists, self._denied_categories = True, []
            rules += (b"on", b"+@all")
        if not rng.randrange(4):
            self._denied_categories.append(rng.choice(_CATEGORIES))
            # A server would not log the scripts of a user who may not run any.
            rules += (b"-@%b" % self._denied_categories[-1].encode(), b"+eval", b"+fcall")
            rules.append(b"+select")  # with which the script goes to each command's database
        # As in Redis, no pattern may follow `~*`.
        if self._has_all_keys or not rng.randrange(3):
            self._permissions = {}
            rules.append(b"resetkeys")
        pattern, permission = rng.choice(_KEY_PATTERNS), rng.choice(("RW", "RW", "R", "W"))
        self._permissions[pattern] = self._permissions.get(pattern, "") + permission
        rules.append(b"%%%b~%b" % (permission.encode(), pattern))
        return control_command(CHANGE_USERS, b"SETUSER", GUEST, *rules)

    @property
    def _has_all_keys(self) -> bool:
        """True if the pattern `*` gives the user both read and write access."""
        return {"R", "W"} <= set(self._permissions.get(b"*", ""))

    def check_rejection(self, command: ClientCommand, reply: Reply) -> bool:
        """Return whether a script's command was denied, and fail if the rules say otherwise."""
        is_denied = isinstance(reply, ErrorReply) and any(
            text in reply.message for text in _DENIAL_TEXTS
        )
        # Whether the patterns of SORT are allowed depends on keys that it does not declare.
        has_patterns = command.definition.name.startswith("sort") and not self._has_all_keys
        if is_denied == self._allows(command) and not (is_denied and has_patterns):
            raise PropertyViolated(SCRIPTS_OBEY_ACL, f"{command} returns {reply!r} to {self}")
        return is_denied

    def _allows(self, command: ClientCommand) -> bool:
        """Return whether the rules allow a command and all of its declared keys."""
        categories = categories_of(command.definition.subcommand_of(command.request))
        keys = keys_with_access(command.definition, normalize(command.request)) or ()
        return (
            self.exists
            and not any(category in categories for category in self._denied_categories)
            and all(self._allows_key(key, access) for key, access in keys)
        )

    def _allows_key(self, key: bytes, access: str) -> bool:
        """Return whether one pattern permits all of `access`, such as `RW access update`."""
        needed = {
            "R" if flag == "access" else "W" for flag in access.split() if flag in _ACCESS_FLAGS
        }
        return any(
            fnmatchcase(key, pattern) and needed <= set(permissions)
            for pattern, permissions in self._permissions.items()
        )


@attrs.frozen
class LeaderSpace:
    """The memory and the disk space that the leader has left. By default there is plenty.

    Attributes:
        growth_error: The error for commands that add data, while memory or the disk is full.
        headroom: The memory that one log entry may use.
        is_known_to_sender: Whether the client's node knows of `growth_error`, and marks scripts.
    """

    growth_error: ErrorReply | None = None
    headroom: Headroom = Headroom()  # noqa: RUF009 - immutable
    is_known_to_sender: bool = False

    @classmethod
    def draw(cls, rng: Random) -> LeaderSpace:
        """Return plenty of space, full memory, a full disk, or memory that is nearly full."""
        tiny = Headroom(rng.choice((0, 200, 1_000)), rng.choice((100, 1_000, 1 << 20)))
        full = cls(rng.choice((OUT_OF_MEMORY, _DISK_FULL)), is_known_to_sender=rng.random() < 1 / 2)
        return rng.choice((cls(), full, full, cls(headroom=tiny)))

    def as_sent(self, request: Request) -> Request:
        """Return a request as the client's node sends it to the leader."""
        if self.growth_error is None or not self.is_known_to_sender:
            return request
        return deny_growth(request, self.growth_error)

    def explains(self, reply: Reply) -> bool:
        """Return whether a reply rejects a whole request or transaction for this lack of space."""
        error = NEEDS_TOO_MUCH_MEMORY if self.headroom != Headroom() else self.growth_error
        return (
            error is not None and isinstance(reply, ErrorReply) and error.message in reply.message
        )


@attrs.define
class ScriptAdmission:
    """A model of which commands of one script are rejected while memory or the disk is full."""

    _growth_error: ErrorReply | None
    _has_written: bool = False

    def check_rejection(self, command: ClientCommand, reply: Reply) -> bool:
        """Return whether the script's next command was rejected, and fail if that is wrong.

        As in Redis, a script that has already written may run to its end when memory is full.
        """
        error = self._growth_error
        if error is None:
            return False
        may_finish = self._has_written and error is OUT_OF_MEMORY
        is_rejected = isinstance(reply, ErrorReply) and error.message in reply.message
        if is_rejected != (command.may_add_data and not may_finish):
            explanation = f"{command} returns {reply!r} in a script during {error.message}"
            raise PropertyViolated(FULL_NODE_ONLY_SHRINKS, explanation)
        self._has_written |= not is_rejected and command.definition.kind is Kind.WRITE
        return is_rejected
