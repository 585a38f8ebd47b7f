"""Writes that are done once, at whichever node: a session of Leto's on redis-py.

Responsible for sending a command until it is answered, to one node after the other. In a session Leto knows it
again, and answers as it did at first.
"""

import asyncio
import itertools
from collections.abc import Sequence
from typing import Any, Final

import redis.asyncio
from redis.exceptions import (
    ClusterDownError,
    ConnectionError,  # noqa: A004
    MovedError,
    ReadOnlyError,
    ResponseError,
    TimeoutError,  # noqa: A004
)

from leto.kv.sharding.slots import shard_first_slot_of_session, slot_of

RETRY_S: Final = 0.05
COMMANDS_IN_FLIGHT_MAX: Final = 1_000  # open at a time in one session

# Errors that another node, or the same one a little later, may not have. redis-py has classes for some, and
# takes their first word away.
_TRANSIENT_ERRORS: Final = (
    ConnectionError,
    TimeoutError,
    ClusterDownError,
    MovedError,
    ReadOnlyError,
)
_TRANSIENT_ERROR_PREFIXES: Final = ("not leader", "UNKNOWN", "MISCONF", "BUSY", "stopping")


class NoAnswer(Exception):
    """No node has answered in time. A write may have been done, or may be yet."""


class Unknown(Exception):
    """The session has ended after an idle hour, and with it the memory of whether the write was done."""


class Session:
    """A client of a whole cluster."""

    def __init__(self, nodes: Sequence[redis.asyncio.Redis], timeout_s: float) -> None:
        self._all_nodes = nodes
        self._node_cycle = itertools.cycle(nodes)
        self._node = next(self._node_cycle)
        self._timeout_s = timeout_s
        self._session_by_shard: dict[int, int] = {}  # by group: each group has sessions of its own
        self._shard_by_slot: dict[int, int] = {}  # by slot, as far as a NOSESSION has shown
        self._register_lock = asyncio.Lock()
        self._command_numbers = itertools.count(1)
        self._pending_numbers: dict[int, None] = {}  # ascending
        self._in_flight_limit = asyncio.Semaphore(COMMANDS_IN_FLIGHT_MAX)

    async def read(self, *command: Any) -> Any:  # noqa: ANN401 - as redis-py has commands and replies
        """Do a command that may be repeated."""
        reply, _ = await self._send_with_retry(command)
        return reply

    async def write(self, *command: Any) -> Any:  # noqa: ANN401 - the same
        """Do a command once.

        Raises:
            NoAnswer: there was none in time.
            Unknown: the session has ended, and it may have been done.
        """
        key = str(command[3] if command[0] == "EVAL" else command[1]).encode()
        async with self._in_flight_limit:
            while True:
                session = await self._ensure_session(key)
                number = next(self._command_numbers)
                self._pending_numbers[number] = None
                numbers = (session, number, next(iter(self._pending_numbers)))
                try:
                    reply, was_repeated = await self._send_with_retry(
                        ("SESSION", "PERFORM", *numbers, *command)
                    )
                finally:
                    del self._pending_numbers[number]
                if not _is_error_with_prefix(reply, "NOSESSION"):
                    return reply
                await self._replace_session(session, key)
                if was_repeated:
                    raise Unknown(str(reply))

    async def close(self) -> None:
        """Close all connections."""
        for node in self._all_nodes:
            await node.aclose()

    async def _ensure_session(self, key: bytes) -> int:
        """The session for a key. Until a group has refused one, all keys use the first session."""
        async with self._register_lock:
            if not self._session_by_shard:
                session, _ = await self._send_with_retry(("SESSION", "REGISTER"))
                self._session_by_shard[shard_first_slot_of_session(session)] = session
            return self._session_for(key)

    def _session_for(self, key: bytes) -> int:
        return self._session_by_shard[
            self._shard_by_slot.get(slot_of(key), next(iter(self._session_by_shard)))
        ]

    async def _replace_session(self, unknown: int, key: bytes) -> None:
        """The group that owns the key does not know this session: it has ended, or belongs to another group."""
        async with self._register_lock:
            if self._session_for(key) != unknown:
                return  # another command has replaced it
            try:
                session, _ = await self._send_with_retry(("SESSION", "REGISTER", "FOR", key))
            except ResponseError:  # the cluster is too old to have groups
                session, _ = await self._send_with_retry(("SESSION", "REGISTER"))
            group = self._shard_by_slot[slot_of(key)] = shard_first_slot_of_session(session)
            if self._session_by_shard.get(group, unknown) == unknown:
                self._session_by_shard[group] = session
            else:
                await self._send_with_retry(("SESSION", "CLOSE", session, "FOR", key))

    async def _send_with_retry(self, command: Sequence[Any]) -> tuple[Any, bool]:
        """The reply, and whether an earlier attempt may have been executed."""
        reason: Exception | None = None
        is_in_doubt = False
        limit = asyncio.timeout(self._timeout_s)
        try:
            async with limit:
                while True:
                    node: Any = self._node
                    try:
                        return await node.execute_command(*command), is_in_doubt
                    except _TRANSIENT_ERRORS as error:
                        reason = error
                    except ResponseError as error:
                        if _is_error_with_prefix(error, "NOSESSION"):
                            return error, is_in_doubt
                        if not str(error).startswith(_TRANSIENT_ERROR_PREFIXES):
                            raise
                        reason = error
                    is_in_doubt = is_in_doubt or not isinstance(reason, MovedError)
                    if self._node is node:  # another command may have gone on already
                        self._node = next(self._node_cycle)
                    await asyncio.sleep(RETRY_S)
        except asyncio.TimeoutError:  # noqa: UP041 - redis-py's has the same name
            if not limit.expired():
                raise
            raise NoAnswer(f"no node has answered in {self._timeout_s:g} s: {reason}") from reason


def _is_error_with_prefix(reply: object, beginning: str) -> bool:
    return isinstance(reply, ResponseError) and str(reply).startswith(beginning)
