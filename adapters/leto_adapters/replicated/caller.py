"""What a replicated machine is asked in a program: its commands, to be read, and to wait for a change.

Responsible for the way from a method's arguments to its result, or to the exception that it has raised. That
a call is done once is `leto.server.program`'s business.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from leto.control_commands import PROGRAMS_LEVEL
from leto.raft.events import ReadPolicy
from leto.replicated.machine import context_of
from leto.server.program import ResultCallback
from leto.server.program.calls import CallSubmitter, LogAccess, PeerVersionUnknown
from leto.server.program.replicated_machine import ReplicatedMachine
from leto_adapters.replicated.node import RETRY_S, NodeHandle

if TYPE_CHECKING:
    from types import CoroutineType

CONNECT_TIMEOUT_S: Final = 3.0  # after a start nodes need a moment to meet

ResultT = TypeVar("ResultT")


class Caller:
    """Asks the node on behalf of one machine."""

    def __init__(self, machine: ReplicatedMachine, node: NodeHandle[Any], way: LogAccess) -> None:
        self.node = node
        self.machine = machine
        self._commands = machine.commands
        self._undo_log = context_of(machine.machine).undo_log
        self._calls = CallSubmitter(way, machine)

    def submit(
        self,
        name: str,
        arguments: tuple[object, ...] | None,
        named: Mapping[str, object],
        call: str | None = None,
    ) -> Coroutine[Any, Any, Any]:
        """Have a command replicated, or settled.

        Raises:
            TypeError: it does not take that; what cannot be written is a `NotPlain`.
        """
        self.node.check_process()
        if self._undo_log.is_open and self.node.is_here:
            raise TypeError(
                f"{name} is a command, and one is at work: let both share a plain method"
            )
        result = self._await_result(name, self._build_request(name, arguments, named, call))
        # Python warns of a forgotten `await` by this name.
        cast("CoroutineType[Any, Any, Any]", result).__qualname__ = name
        return result

    def _build_request(
        self,
        name: str,
        arguments: tuple[object, ...] | None,
        named: Mapping[str, object],
        call: str | None,
    ) -> Callable[[ResultCallback], None]:
        """How the node is asked for the result."""
        if call is not None:
            call = f"{name} {call}"  # another command may have one of that name
        if arguments is None:
            assert call is not None, "who asks for an outcome says of what"
            return lambda answer: self._calls.settle(call, answer)
        written = self._commands.build_call(name, arguments, named)
        if call is not None:
            return lambda answer: self._calls.call_by_name(call, written, answer)
        return lambda answer: self._calls.call(written, answer)

    async def _await_result(self, name: str, ask: Callable[[ResultCallback], None]) -> Any:  # noqa: ANN401 - the command's
        give_up_at = asyncio.get_running_loop().time() + CONNECT_TIMEOUT_S
        while True:
            try:
                return self._commands.decode_result(name, await self.node.submit(ask))
            except PeerVersionUnknown:
                if asyncio.get_running_loop().time() > give_up_at:
                    raise
            await asyncio.sleep(RETRY_S)

    async def upgrade(self) -> None:
        """Let the machine hold values as this release does, if an earlier one began its log and all nodes are new."""
        if self.machine.version and self.machine.command_level < PROGRAMS_LEVEL:
            await self.node.submit(self._calls.announce_version)

    async def read(self, look: Callable[[], ResultT], policy: ReadPolicy) -> ResultT:
        """Look at the machine when that is allowed."""
        return await self.node.query(lambda _: look(), policy=policy, patience_s=None)

    async def wait_until(self, is_so: Callable[[], object]) -> None:
        """Wait until the machine shows something."""
        if not self.node.is_here:
            await self.node.run_in_node_loop(self.wait_until(is_so))
            return
        while not is_so():
            await self.node.wait_for_change()
