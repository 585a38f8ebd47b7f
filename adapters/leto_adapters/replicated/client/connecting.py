"""`connect`, and the workers that share a node: the two kinds of programs that are no members.

A worker is a client of its own host's node that copies all fields. The worker that holds the lock
of the data directory also runs that node, and if it exits, another one takes over.
"""

import os
import socket
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from leto.replicated.machine import clone_machine, context_of, walk_fields
from leto.server.program import Refused
from leto.server.program.clients.field_copy import FieldCopy
from leto.server.program.clients.view import View
from leto_adapters.replicated.calls.caller import Caller
from leto_adapters.replicated.checks import invalid_argument
from leto_adapters.replicated.client.dialing import Dialer
from leto_adapters.replicated.client.remote_node import RemoteNode
from leto_adapters.replicated.machine import Machine, attach_caller

type StartNode = Callable[[Machine], AbstractAsyncContextManager[Machine]]


class _ClientCaller(Caller):
    machine: FieldCopy

    def _check_callable(self, command_name: str) -> None:
        """Reject a private command here, because the host would reject its whole group of calls."""
        super()._check_callable(command_name)
        copy = self.machine
        if copy.host.is_restricted and not copy.public_names.has_command(command_name):
            raise Refused(f"{command_name} is private, so client_secret does not allow it")


def select_fields(machine: Machine, copy: object) -> frozenset[str]:
    """Return the paths of the fields that the argument `copy` names, or raise `InvalidSettings`."""
    paths = [path for path, _, _ in walk_fields(machine)]
    if isinstance(copy, bool):
        return frozenset(paths if copy else ())
    selected = set[str]()
    for name in copy if isinstance(copy, Iterable) and not isinstance(copy, str) else [copy]:
        if not (found := [path for path in paths if f"{path}.".startswith(f"{name}.")]):
            names = dict.fromkeys(path.partition(".")[0] for path in paths if path[0] != "_")
            raise invalid_argument("copy", copy, f"True, or some of the fields {list(names)}")
        selected.update(found)
    return frozenset(selected)


@asynccontextmanager
async def run_client[MachineT: Machine](
    machine: MachineT,
    addresses: Sequence[str],
    dialer: Dialer,
    *,
    name: str | None,
    direct: frozenset[str],
    patience_s: float | None,
    timeout_s: float | None,
    start: StartNode | None = None,
) -> AsyncGenerator[MachineT]:
    """Do `connect`. With `start`, also run the node whenever no other process does."""
    copied = clone_machine(machine)
    context_of(copied).scope = context_of(machine).scope  # which knows the threads
    view = View(field_copy := FieldCopy(copied), direct)
    name = name or f"{socket.gethostname()}:{os.getpid()}"
    node = RemoteNode(name, view, addresses, dialer.dial, timeout_s)
    if start is not None:
        initial = clone_machine(machine)
        node.start_own_node = lambda: start(clone_machine(initial))
        field_copy.has_choice_of_hosts = False
    caller = _ClientCaller(field_copy, node, node)
    node.on_time_offset = caller.log_time.set_offset
    attach_caller(copied, caller)
    async with node.running(patience_s):
        try:
            yield view.show_in(machine)
        finally:
            caller.release_results()
