"""A typed wrapper around redis-py, with one connection to one node and no retries.

It distinguishes three failures: a command was never sent, it was rejected, or its outcome is
unknown. Retries would hide that difference, so redis-py's own are disabled.
"""

from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import Protocol, Self, cast

import redis
from redis.backoff import NoBackoff
from redis.exceptions import BusyLoadingError
from redis.retry import Retry

HOST = "127.0.0.1"
# A healthy node replies to every command within 4 s.
TIMEOUT_S = 5.0

Argument = str | bytes | int


class NotSent(Exception):
    """An error for a failed connection attempt: the node cannot have received the command."""


class Refused(Exception):
    """An error for a command that the node rejected without applying it."""


class Unknown(Exception):
    """An error for a command with an unknown outcome: it got no reply, or the reply UNKNOWN."""


class _Executor(Protocol):
    """Type annotations for the part of redis-py that this module uses."""

    def execute_command(self, *args: Argument) -> object: ...


class _Pipeline(_Executor, Protocol):
    def execute(self) -> Sequence[object]: ...


class _Redis(_Executor, Protocol):
    def pipeline(self, transaction: bool) -> _Pipeline: ...  # noqa: FBT001 - redis-py's signature
    def close(self) -> None: ...


class Client:
    """One connection to one node. Replies are those of redis-py, with strings decoded.

    Raises:
        NotSent: The connection failed.
    """

    def __init__(self, port: int, *, host: str = HOST, timeout_s: float = TIMEOUT_S) -> None:
        try:
            client = redis.Redis(
                host=host,
                port=port,
                socket_timeout=timeout_s,
                socket_connect_timeout=timeout_s,
                retry=Retry(NoBackoff(), 0),
                single_connection_client=True,  # connects immediately
                decode_responses=True,
            )
        except (redis.ConnectionError, redis.TimeoutError, redis.ResponseError) as error:
            raise NotSent(str(error)) from error
        self._redis = cast("_Redis", client)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection. It must not be reused after `Unknown`."""
        self._redis.close()

    def call(self, *arguments: Argument) -> object:
        """Send one command, and return its reply.

        Raises:
            Refused: The node rejected the command.
            Unknown: The command may or may not have been applied.
        """
        try:
            return self._redis.execute_command(*arguments)
        except redis.RedisError as error:
            raise _fate(error) from error

    def call_many(self, commands: Sequence[Sequence[Argument]]) -> Sequence[object]:
        """Send commands as one pipeline, and return all replies.

        Raises:
            Refused: The first error among the replies is a rejection.
            Unknown: Some commands may or may not have been applied.
        """
        pipeline = self._redis.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        try:
            return pipeline.execute()
        except redis.RedisError as error:
            raise _fate(error) from error

    def information(self, section: str) -> Mapping[str, object]:
        """Return the fields of one section of INFO."""
        reply = self.call("INFO", section)
        return fields(reply)


def fields(reply: object) -> Mapping[str, object]:
    """Assert that a reply is a mapping, such as INFO or a nested field of it, and return it."""
    assert isinstance(reply, dict), f"expected a mapping, got {reply!r}"
    return cast("Mapping[str, object]", reply)


def elements(reply: object) -> Sequence[object]:
    """Assert that a reply is a list, and return it."""
    assert isinstance(reply, list), f"expected a list, got {reply!r}"
    return cast("Sequence[object]", reply)


def number(reply: object) -> int:
    """Assert that a reply is an integer, and return it."""
    assert isinstance(reply, int), f"expected an integer, got {reply!r}"
    return reply


def _fate(error: redis.RedisError) -> Refused | Unknown:
    """Classify a redis-py error. Only an error reply from the node can be a rejection."""
    answered = isinstance(error, redis.ResponseError | BusyLoadingError)
    # redis-py strips the error codes that it knows, but leaves UNKNOWN in the message.
    if answered and not str(error).startswith("UNKNOWN"):
        return Refused(str(error))
    return Unknown(str(error))
