"""Checks that a sharded cluster behaves like one store.

Invariants:
    1. In the end, all shards have the same users and functions, with every acknowledged change.
    2. With `-standalone`, KEYS and SCAN list each key that exists all the while, exactly once.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from leto.kv import KeyValueMachine
from leto.kv.storage.databases import LIBRARIES_DB
from leto.resp import ErrorReply, Reply
from leto_sim.systems.servers.clients.redis_client import flatten_reply
from leto_sim.systems.servers.model.connection import ClientCall, words
from leto_sim.systems.servers.model.reference import ReferenceModel
from leto_sim.world.result import PropertyViolated

LISTS_ALL_KEYS: Final = "a standalone node lists the keys of all shards"
_LIBRARY_BYTES: Final = 100  # of each library in the state that the shards share


class SharedUsers:
    """The record of the users that were created and deleted. Each is changed at most twice."""

    def __init__(self) -> None:
        self._user_count = 0
        self._must_exist: dict[bytes, bool] = {}  # without the users whose change is undecided

    def draw_change(self, rng: Random) -> tuple[str, Callable[[Sequence[Reply]], None]]:
        """Return an ACL command that creates or deletes a user, and the callback for its reply.

        Until a reply acknowledges the change, the user may or may not exist.
        """
        existing = [user for user, exists in self._must_exist.items() if exists]
        creates = not existing or bool(rng.randrange(2))
        self._user_count += creates
        user = b"user%d" % self._user_count if creates else rng.choice(existing)
        self._must_exist.pop(user, None)

        def on_replies(replies: Sequence[Reply]) -> None:
            """Record whether the user must exist, if the change was acknowledged."""
            if not isinstance(replies[0], ErrorReply):
                self._must_exist[user] = creates

        return f"ACL {'SETUSER' if creates else 'DELUSER'} {user.decode()}", on_replies

    def are_settled(self, shards: Sequence[KeyValueMachine]) -> bool:
        """Return whether the shards have the same users, as the acknowledged changes demand."""
        users = shards[0].users
        return all(shard.users.fingerprint == users.fingerprint for shard in shards) and all(
            (users[user] is not None) == exists for user, exists in self._must_exist.items()
        )


class SharedLibraries:
    """The record of the libraries that were loaded and deleted. Each is changed at most twice.

    The manual limits all users, functions and parameters together to `write_bytes_max`. So the
    libraries that may exist take at most half of that.
    """

    def __init__(self, write_bytes_max: int) -> None:
        self._count_max = write_bytes_max // 2 // _LIBRARY_BYTES
        self._library_count = 0
        self._must_exist: dict[bytes, bool] = {}  # without those whose change is undecided

    def draw_change(self, rng: Random) -> ClientCall:
        """Return a transaction that loads or deletes a library. The caller sends it.

        It usually also reads a key, and so runs in that key's shard.
        """
        existing = [name for name, exists in self._must_exist.items() if exists]
        deleted_count = len(self._must_exist) - len(existing)
        has_room = self._library_count - deleted_count < self._count_max
        loads = has_room and (not existing or bool(rng.randrange(2)))
        self._library_count += loads
        name = b"library%d" % self._library_count if loads else rng.choice(existing or [b"missing"])
        self._must_exist.pop(name, None)
        source = b"#!lua name=%b\nredis.register_function('%b', function() end)" % (name, name)
        change = (b"FUNCTION", b"LOAD", source) if loads else (b"FUNCTION", b"DELETE", name)
        reads = [words(f"EXISTS unused{rng.randrange(100)}")] if rng.randrange(4) else []

        def on_replies(replies: Sequence[Reply]) -> None:
            """Record whether the library must exist, if the change was acknowledged."""
            if isinstance(replies[-1], tuple) and not isinstance(replies[-1][0], ErrorReply):
                self._must_exist[name] = loads

        return ClientCall([words("MULTI"), change, *reads, words("EXEC")], on_replies)

    def are_settled(self, shards: Sequence[KeyValueMachine]) -> bool:
        """Return whether the shards have the same libraries, as the acknowledged changes demand."""
        first, *others = [sorted(shard.keyspace(LIBRARIES_DB)) for shard in shards]
        return all(names == first for names in others) and all(
            (name in first) == exists for name, exists in self._must_exist.items()
        )


def create_key_listing(
    rng: Random, model: ReferenceModel, listed_db_index: int, *, is_stale: bool
) -> ClientCall:
    """Return a call that lists all keys of a database and checks the reply. The caller sends it.

    `is_stale` says that the client has sent READONLY, so that it may see any earlier state.
    """
    first_position = 0

    def on_sent() -> None:
        """Remember the reference model's newest state at the time of sending."""
        nonlocal first_position
        first_position = 0 if is_stale else model.position

    def on_replies(replies: Sequence[Reply]) -> None:
        """Fail unless each key that has existed since the sending is listed exactly once.

        A model state has the reply to each read, whose second argument is the key.
        """
        if isinstance(replies[0], ErrorReply):
            return
        listed, states = list(flatten_reply(replies[0])), model.states[first_position:]
        for db_index, read in states[0].replies:
            if db_index != listed_db_index or read[1] in model.expiring_keys:
                continue  # a listing may leave out a key that is due, before the log expires it
            has_existed = all(state.replies[db_index, read] for state in states)
            if not has_existed <= listed.count(read[1]) <= 1:
                raise PropertyViolated(
                    LISTS_ALL_KEYS, f"{read[1]!r} should appear exactly once in {listed}"
                )

    return ClientCall([words(rng.choice(("KEYS *", "SCAN 0 COUNT 1000")))], on_replies, on_sent)
