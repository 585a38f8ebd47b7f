"""`replicate`: a node that runs for as long as a block lasts.

Responsible for running a whole node (directory, port, disk thread, peers) beside a program's own. What
happens to a command is `leto.server`'s business.

The first node founds a cluster of one; the others say `join="127.0.0.1:7001"`, the address
of any member, and are voters soon. A node that finds its data goes on where it was, whatever
`join` says.

Or every node says the same `join`, the addresses of all: they found the
cluster once all answer, and a node that lost its data founds no second one. That is not a list of members:
a node that lost its data would come back under its old name, without what it promised; here it is
a stranger, and has to be admitted.
"""

import asyncio
import os
import random
from collections.abc import AsyncGenerator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any, Final, TypeVar, overload

from leto.machine import StateMachine
from leto.raft import Config
from leto.replicated.machine import context_of
from leto.server.program import NotDone, ObjectMachine
from leto.server.program.replicated_machine import ReplicatedMachine
from leto.server.server import Server
from leto.server.settings import InvalidSettings, Settings
from leto.server.world import Port, Stop
from leto_adapters.certificates import Tls
from leto_adapters.directory import DataDirectory, DirectoryInUse, DirectoryUnusable
from leto_adapters.listening import listen
from leto_adapters.replicated.arguments import build_settings
from leto_adapters.replicated.caller import Caller
from leto_adapters.replicated.machine import Machine
from leto_adapters.replicated.multiprocess import shared_node
from leto_adapters.replicated.node import (
    ReplicatedNode,
    cancel_when_stopped,
    replace_flags_with_arguments,
    stopped_error,
)
from leto_adapters.runtime import Runtime

JOIN_TIMEOUT_S: Final = 60.0
_CATCH_UP_TIMEOUT_S: Final = 5.0  # else the block begins with what this node knows
_POLL_INTERVAL_S: Final = 0.02  # how often a node that starts is asked whether it has come in

SharedT = TypeVar("SharedT", bound=Machine)
MachineT = TypeVar("MachineT", bound=StateMachine)


@overload
def replicate(
    machine: SharedT,
    *,
    name: str,
    directory: str | Path,
    address: str,
    join: str | Sequence[str] | None = None,
    config: Config | None = None,
    patience_s: float | None = JOIN_TIMEOUT_S,
    tls: Tls | None = None,
    advertise: str | None = None,
    pass_over: Sequence[int] = (),
    shared_by_workers: bool = False,
    timeout_s: float | None = None,
) -> AbstractAsyncContextManager[SharedT]: ...
@overload
def replicate(
    machine: MachineT,
    *,
    name: str,
    directory: str | Path,
    address: str,
    join: str | Sequence[str] | None = None,
    config: Config | None = None,
    patience_s: float | None = JOIN_TIMEOUT_S,
    tls: Tls | None = None,
    advertise: str | None = None,
    pass_over: Sequence[int] = (),
    shared_by_workers: bool = False,
    timeout_s: float | None = None,
) -> AbstractAsyncContextManager[ReplicatedNode[MachineT]]: ...
def replicate(
    machine: Any,
    *,
    name: str,
    directory: str | Path,
    address: str,
    join: str | Sequence[str] | None = None,
    config: Config | None = None,
    patience_s: float | None = JOIN_TIMEOUT_S,
    tls: Tls | None = None,
    advertise: str | None = None,
    pass_over: Sequence[int] = (),
    shared_by_workers: bool = False,
    timeout_s: float | None = None,
) -> AbstractAsyncContextManager[Any]:
    """Run a node that replicates `machine`, for as long as the block lasts.

    The block is given the machine itself, whose commands can be awaited from then on; or, for a machine of
    bytes, its `ReplicatedNode`. It begins when the node is a voter of its cluster (or a learner, if it
    is to be one).

    Args:
        machine: fresh: what was applied before comes from the snapshot and the log.
        name: the node's name in its cluster; it stays with the directory.
        directory: its data; made if there is none, and locked.
        address: `host:port` at which it listens, and at which the others dial it.
        join: the address of any member of a cluster to be admitted to. Or, the same
            for every node, the addresses of all, in a list or with commas between them.
        config: the core's settings: timeouts, when snapshots are taken. While a command works the
            node reads no messages: a command that outlasts an election timeout costs its leadership.
        patience_s: how long the cluster that is to be joined may say nothing; None: for ever.
        tls: what the nodes encrypt their connections with; its `reload` reads new certificates.
        advertise: where the others dial it, if that is another address, as behind a map of ports.
        pass_over: indexes of log entries that no node can apply: nothing of them is done. Every node
            has to be told the same. A node that cannot apply an entry ends, and names it.
        shared_by_workers: several processes of this machine say the same, and share one node: of a
            `Machine` only. One of them runs it, and another one when that ends.
        timeout_s: how long each call waits for its answer, as while there is no majority. A command then
            raises `Unknown`, since it may be done yet, and a read `Refused`. None: without a limit.

    Raises:
        InvalidSettings: an argument makes no sense; at once. The others when the block is to begin:
        DirectoryUnusable: the directory cannot be had.
        CannotListen: the port cannot be had.
        NodeStopped: the cluster does not want it, or the data is damaged; or the node has ended while the
            block ran, which is then cancelled.
        TimeoutError: no node at `join` has admitted it in time.
    """
    shared = ReplicatedMachine(machine) if isinstance(machine, Machine) else None
    settings = build_settings(
        machine,
        name=name,
        directory=directory,
        address=address,
        advertise=advertise,
        join=join,
        config=config,
        patience_s=patience_s,
        timeout_s=timeout_s,
        tls=tls,
        pass_over=pass_over,
        program_version=0 if shared is None else shared.commands.version,
    )
    if not shared_by_workers:
        return _run_node(machine, shared, settings, Path(directory), patience_s, timeout_s, tls)
    if shared is None:
        raise InvalidSettings("shared_by_workers=True: only a Machine can be shared")

    def start(twin: Machine) -> AbstractAsyncContextManager[Machine]:
        return _run_node(
            twin, ReplicatedMachine(twin), settings, Path(directory), patience_s, None, tls
        )

    return shared_node(machine, shared, name, Path(directory), start, timeout_s)


@asynccontextmanager
async def _run_node(
    machine: Any,  # noqa: ANN401 - of one kind or the other
    shared: ReplicatedMachine | None,
    settings: Settings,
    directory: Path,
    patience_s: float | None,
    timeout_s: float | None,
    tls: Tls | None,
) -> AsyncGenerator[Any, None]:
    caller: Caller | None = None
    try:
        opened = DataDirectory(directory)
    except DirectoryUnusable as error:
        text = replace_flags_with_arguments(str(error))
        if isinstance(error, DirectoryInUse) and shared is not None:
            text += "; workers of one web server share a node with shared_by_workers=True"
        error.args = (text,)
        raise
    with closing(opened) as data:
        sockets = listen(settings.peer_bind_address)
        replicated = ObjectMachine(machine) if shared is None else shared
        server = Server(settings, random.Random(os.urandom(32)), machine=replicated)
        runtime = Runtime(server, data, {Port.PEER: sockets}, tls)
        run = await _start_runtime(runtime)
        node = ReplicatedNode(machine, server, runtime, run, timeout_s)
        if shared is not None:
            caller = context_of(machine).caller = Caller(shared, node, node.program)
        try:
            await _wait_until_joined(server, run, patience_s)
            if caller is not None:  # programs read fields directly, so the machine catches up first
                with suppress(NotDone, TimeoutError):
                    async with asyncio.timeout(_CATCH_UP_TIMEOUT_S):
                        await node.query(lambda _: None, patience_s=None)
                        await caller.upgrade()
            async with cancel_when_stopped(run):
                yield node if shared is None else machine
        finally:
            runtime.request_stop("its block has ended")
            await _wait_until_stopped(run)
        if not run.cancelled() and (run.exception() is not None or run.result().exit_code):
            raise stopped_error(run) from run.exception()


async def _start_runtime(runtime: Runtime) -> asyncio.Task[Stop]:
    """Start it, but let whatever else goes wrong on this loop be its owner's business."""
    loop = asyncio.get_running_loop()
    handler = loop.get_exception_handler()
    run = asyncio.create_task(runtime.run())
    await asyncio.sleep(0)
    loop.set_exception_handler(handler)
    return run


async def _wait_until_stopped(run: asyncio.Task[Stop]) -> None:
    """Wait for the end, though the program be cancelled meanwhile: the node still has its files."""
    cancelled: asyncio.CancelledError | None = None
    while not run.done():
        try:
            await asyncio.wait((run,))
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled


def _describe_join_timeout(settings: Settings, patience_s: float) -> str:
    text = f"no node at {settings.join} has admitted this one in {patience_s:g} s"
    here = str(settings.advertised or settings.listen_address)
    if len(settings.join_addresses) > 1 and here not in settings.join_addresses:
        text += f"; to found a cluster, each node's join has to name all of them, {here} too"
    return text


async def _wait_until_joined(
    server: Server, run: asyncio.Task[Stop], patience_s: float | None
) -> None:
    began = asyncio.get_running_loop().time()
    while not server.program.is_ready:
        waited_s = asyncio.get_running_loop().time() - began
        raft = server.status.raft
        is_member = raft is None or raft.configuration.members  # or reads its data as yet
        if patience_s is not None and waited_s > patience_s and not is_member:
            raise TimeoutError(_describe_join_timeout(server.settings, patience_s))
        await asyncio.wait((run,), timeout=_POLL_INTERVAL_S)
        if run.done():
            raise stopped_error(run)
