"""The handle of a node that replicates a program's own `DiskMachine`, whose commands are bytes."""

from collections.abc import Iterator, Mapping
from typing import Any, cast

from leto.replicated import Call
from leto_adapters.replicated.calls.caller import Caller
from leto_adapters.replicated.change_feed import ChangeFeed
from leto_adapters.replicated.node import ReplicatedNode


class BytesCodec:
    """The encoding of calls to a `DiskMachine`: the command and its result stay as they are."""

    version = 1

    def build_call(
        self, name: str, arguments: tuple[Any, ...], _keywords: Mapping[str, object]
    ) -> Call:
        """Return the call for the only argument, or raise `TypeError` if that is not bytes."""
        [command] = arguments
        return Call(name, self.version, b"%b" % (command,))

    def decode_result(self, _name: str, response: bytes) -> bytes:
        """Return the result unchanged."""
        return response

    def decode_call(self, body: bytes) -> tuple[str, dict[str, Any]]:
        """Describe a call for the change feed, as the method `apply` with its one argument."""
        return "apply", {"command": body}

    def canonical_forms(self, body: bytes) -> Iterator[bytes]:
        """Yield the command itself, because Leto does not know its format."""
        yield body

    def is_failure(self, _response: bytes) -> bool:
        """Return False: Leto cannot tell from a result's bytes whether the command failed."""
        return False


class DiskNode[MachineT](ReplicatedNode[MachineT]):
    """The handle that `replicate` yields for a `DiskMachine`. Its commands take effect once."""

    caller: Caller
    """The object that submits this node's calls. `replicate` attaches it; do not use it."""

    async def propose(self, command: bytes, *, once: str | None = None) -> bytes:
        """Replicate a command and return its result. Any node accepts this call.

        When it returns, the command is durable on a majority and committed on this node. It is
        applied exactly once, even if it has to be sent again after a failover.

        Args:
            command: The bytes to pass to the machine's `apply`.
            once: An idempotency key. Within a week, another call with this key returns the first
                result and applies nothing, on any node and after any restart.

        Returns:
            The bytes that `apply` returned.

        Raises:
            NotDone: See `ReplicatedNode.propose`.
        """
        return cast("bytes", await self.caller.submit("apply", (command,), {}, once))

    def changes(self, *, after: int | tuple[int, int] | None = None) -> ChangeFeed:
        """Return an asynchronous iterator over the applied commands; see `Machine.changes`.

        Each change has the name `"apply"`, and the command's bytes in `arguments["command"]`.
        """
        return ChangeFeed(self.caller, after)
