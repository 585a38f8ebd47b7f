"""`connect`, and the workers that share a node: the two kinds of programs that are no members.

A worker is a client of its own host's node that copies all fields. The worker that holds the lock
of the data directory also runs that node, and if it exits, another one takes over.
"""

import asyncio
import os
import socket
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from os import PathLike
from pathlib import Path

from leto.replicated.machine import clone_machine, context_of, walk_fields
from leto.server.addresses import Address, parse_address
from leto.server.program.field_copy import FieldCopy, Watch
from leto.server.wording import KEYWORD_WORDING
from leto_adapters.forks import descriptor_of, keep_from_children
from leto_adapters.network.certificates import Tls
from leto_adapters.replicated.calls.caller import Caller
from leto_adapters.replicated.client.remote_node import RemoteNode
from leto_adapters.replicated.machine import Machine, attach_caller
from leto_adapters.startup.option_values import load_secrets

type StartNode = Callable[[Machine], AbstractAsyncContextManager[Machine]]


@asynccontextmanager
async def run_client[MachineT: Machine](
    machine: MachineT,
    addresses: Sequence[str],
    *,
    name: str | None,
    copy: bool,
    secret: str | None,
    secret_file: str | PathLike[str] | None,
    tls: Tls | None,
    patience_s: float | None,
    timeout_s: float | None,
    start: StartNode | None = None,
) -> AsyncGenerator[MachineT]:
    """Do `connect`. With `start`, also run the node whenever no other process does."""

    def read_secret() -> str:
        return load_secrets(Path(secret_file), KEYWORD_WORDING)[0] if secret_file else secret or ""

    view, machine = machine, machine if copy else clone_machine(machine)
    context_of(machine).scope = context_of(view).scope  # which knows the threads
    field_copy, initial = FieldCopy(machine), clone_machine(machine) if start else machine
    name = name or f"{socket.gethostname()}:{os.getpid()}"
    node = RemoteNode(name, field_copy, addresses, partial(_dial, tls), read_secret, timeout_s)
    if start is not None:
        node.start_own_node = lambda: start(clone_machine(initial))
        field_copy.has_choice_of_hosts = False
    if copy:
        field_copy.wanted.update(path for path, _, _ in walk_fields(machine))
        node.watch_always = Watch.FIELDS
    caller = Caller(field_copy, node, node)
    node.on_time_offset = caller.log_time.set_offset
    attach_caller(machine, caller)
    async with node.running(patience_s):
        try:
            yield machine if copy else field_copy.view_of(machine, view)
        finally:
            caller.release_results()


async def _dial(tls: Tls | None, text: str, protocol: asyncio.Protocol) -> None:
    address = parse_address(text)
    assert isinstance(address, Address), "addresses have been checked"
    if tls is not None and tls.has_changed:
        tls.try_reload()
    loopback = "::1" if address.host == "::" else "127.0.0.1"
    host = address.host if address.has_specific_host else loopback
    transport, _ = await asyncio.get_running_loop().create_connection(
        lambda: protocol, host, address.port, ssl=None if tls is None else tls.dial_context
    )
    keep_from_children(protocol, lambda _: [descriptor_of(transport)])
