"""`replicate`, which runs an embedded node for the duration of a block.

This module sets up the data directory, the peer port and the runtime inside the program's event
loop. `leto.server` processes the commands.

There are two ways to form a cluster:

1. The first node bootstraps a cluster of one. The others pass the address of any member, as in
   `join="127.0.0.1:7001"`, and soon become voters.
2. Every node passes the same `join`, with the addresses of all nodes. They bootstrap the cluster
   once all of them respond, so a node that has lost its data never bootstraps a second one.

`join` is not a static list of members. A node that has lost its data has forgotten its votes and
entries, so it must be admitted as a new member. A node that has data resumes from it, whatever
`join` says.
"""

import asyncio
import os
import random
from collections.abc import AsyncGenerator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any, Final, TypeVar, overload

import attrs

from leto.machine import StateMachine
from leto.raft import Config
from leto.raft.configuration import MemberRole
from leto.replicated.machine import context_of
from leto.server.admin.raft_command import PRIORITY_MAX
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
_CATCH_UP_TIMEOUT_S: Final = 5.0  # after this, the block starts with possibly stale data
_POLL_INTERVAL_S: Final = 0.02  # how often to check whether a starting node has joined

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
    priority: int | None = None,
    role: str | None = None,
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
    priority: int | None = None,
    role: str | None = None,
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
    priority: int | None = None,
    role: str | None = None,
) -> AbstractAsyncContextManager[Any]:
    """Run a node that replicates `machine` for the duration of an `async with` block.

    The block starts once the node is a voter of its cluster (or a learner, if that is its role).
    Only `InvalidSettings` is raised by this call; the other exceptions come from `async with`.

    Args:
        machine: A new `Machine`, or a new object with `apply`, `snapshot` and `restore`. Its
            earlier state is restored from the snapshot and the log.
        name: The node's name in the cluster. A directory keeps the name of its first start.
        directory: The node's data directory. It is created if necessary, and locked.
        address: The `host:port` on which the node listens, and to which its peers connect.
        join: The address of any member of an existing cluster. Alternatively, the addresses of all
            nodes, identical on each, as a list or separated by commas.
        config: Raft settings, such as timeouts and the snapshot threshold. The node handles no
            messages while it applies a command, so a command that takes longer than the election
            timeout costs it the leadership.
        patience_s: How long to wait for admission to the cluster, or None for no limit.
        tls: The certificates for connections between nodes. Call `Tls.reload` to renew them.
        advertise: The address to which peers connect, if it differs from `address`, as it does
            behind a port mapping.
        pass_over: Indexes of log entries to skip because no node can apply them. All nodes must get
            the same list. A node that cannot apply an entry stops and reports its index.
        shared_by_workers: Whether processes on this host that pass the same arguments share one
            node. One process hosts it, and another takes over when that one exits. This requires a
            `Machine`.
        timeout_s: How long each call waits for its result, for example while there is no majority,
            or None for no limit. After that, a command raises `Unknown`, because it may still be
            applied, and a read raises `Refused`.
        priority: The node's election priority, from 0 (never leads) to 100. New nodes have 1. With
            `Config.hand_back_after_us`, the leadership returns to the highest priority.
        role: `"voter"`, or `"learner"` for a node that receives all data but has no vote. The node
            requests its role and priority at each start; with None, it keeps those that it has.

    Returns:
        An async context manager. For a `Machine`, it yields the machine itself, whose commands can
        then be awaited. For any other state machine, it yields a `ReplicatedNode`.

    Raises:
        InvalidSettings: An argument is invalid.
        DirectoryUnusable: The directory cannot be created, opened or locked.
        CannotListen: The address cannot be bound.
        NodeStopped: The cluster rejected the node, its data is corrupt, or it stopped during the
            block, which is then cancelled.
        TimeoutError: No node at `join` admitted this one within `patience_s`.
    """
    machine_wrapper = ReplicatedMachine(machine) if isinstance(machine, Machine) else None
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
        program_version=0 if machine_wrapper is None else machine_wrapper.commands.version,
    )
    settings = _with_priority_and_role(settings, priority, role)
    if not shared_by_workers:
        return _run_node(
            machine, machine_wrapper, settings, Path(directory), patience_s, timeout_s, tls
        )
    if machine_wrapper is None:
        raise InvalidSettings("shared_by_workers=True: only a Machine can be shared")

    def start(hosted_machine: Machine) -> AbstractAsyncContextManager[Machine]:
        """Return the context that runs the shared node, for the worker that comes to host it.

        The node gets None as its timeout for calls, because each worker applies its own.
        """
        return _run_node(
            hosted_machine,
            ReplicatedMachine(hosted_machine),
            settings,
            Path(directory),
            patience_s,
            None,
            tls,
        )

    return shared_node(machine, machine_wrapper, name, Path(directory), start, timeout_s)


@asynccontextmanager
async def _run_node(
    machine: Any,  # noqa: ANN401 - a `Machine` or a `StateMachine`
    machine_wrapper: ReplicatedMachine | None,
    settings: Settings,
    directory: Path,
    join_timeout_s: float | None,
    timeout_s: float | None,
    tls: Tls | None,
) -> AsyncGenerator[Any, None]:
    """Start a node, wait until it has joined, run the block, and then stop the node.

    `machine_wrapper` is the server's wrapper for a `Machine`, or None for a byte-level
    `StateMachine`. The block gets the machine itself in the first case, and a `ReplicatedNode` in
    the second. `join_timeout_s` limits the wait for admission, and `timeout_s` each later call.

    A `Machine` gets a `Caller`, which routes its commands to the node. Before the block starts, an
    empty read waits until the machine is up to date, and `upgrade` moves a log of an older release
    to the current encoding.
    """
    caller: Caller | None = None
    try:
        data_directory = DataDirectory(directory)
    except DirectoryUnusable as error:
        message = replace_flags_with_arguments(str(error))
        if isinstance(error, DirectoryInUse) and machine_wrapper is not None:
            message += "; workers of one web server share a node with shared_by_workers=True"
        error.args = (message,)
        raise
    with closing(data_directory) as locked_directory:
        sockets = listen(settings.peer_bind_address)
        server_machine = ObjectMachine(machine) if machine_wrapper is None else machine_wrapper
        server = Server(settings, random.Random(os.urandom(32)), machine=server_machine)
        runtime = Runtime(server, locked_directory, {Port.PEER: sockets}, tls)
        run_task = await _start_runtime(runtime)
        node = ReplicatedNode(machine, server, runtime, run_task, timeout_s)
        if machine_wrapper is not None:
            caller = context_of(machine).caller = Caller(machine_wrapper, node, node.program)
        try:
            await _wait_until_joined(server, run_task, join_timeout_s)
            if caller is not None:  # programs read fields directly, so catch up first
                with suppress(NotDone, TimeoutError):
                    async with asyncio.timeout(_CATCH_UP_TIMEOUT_S):
                        await node.query(lambda _: None, patience_s=None)
                        await caller.upgrade()
            async with cancel_when_stopped(run_task):
                yield node if machine_wrapper is None else machine
        finally:
            runtime.request_stop("its block has ended")
            await _wait_until_stopped(run_task)
        if not run_task.cancelled() and (
            run_task.exception() is not None or run_task.result().exit_code
        ):
            raise stopped_error(run_task) from run_task.exception()


async def _start_runtime(runtime: Runtime) -> asyncio.Task[Stop]:
    """Start the runtime as a task, and restore the loop's exception handler that it replaces.

    Unrelated errors in the program's event loop must not stop the node.
    """
    loop = asyncio.get_running_loop()
    handler = loop.get_exception_handler()
    run_task = asyncio.create_task(runtime.run())
    await asyncio.sleep(0)
    loop.set_exception_handler(handler)
    return run_task


async def _wait_until_stopped(run_task: asyncio.Task[Stop]) -> None:
    """Wait for the node's task to end, deferring any cancellation until its files are closed."""
    deferred_cancellation: asyncio.CancelledError | None = None
    while not run_task.done():
        try:
            await asyncio.wait((run_task,))
        except asyncio.CancelledError as error:
            deferred_cancellation = error
    if deferred_cancellation is not None:
        raise deferred_cancellation


def _with_priority_and_role(settings: Settings, priority: object, role: object) -> Settings:
    """Validate these two arguments of `replicate`, and return the settings with them.

    Raises:
        InvalidSettings: An argument is invalid.
    """
    if priority is not None and (type(priority) is not int or not 0 <= priority <= PRIORITY_MAX):
        raise InvalidSettings(
            f"priority={priority!r:.200}: it must be a whole number from 0 to {PRIORITY_MAX}"
        )
    if role not in (None, "voter", "learner"):
        raise InvalidSettings(f"role={role!r:.200}: it must be 'voter' or 'learner'")
    return attrs.evolve(
        settings, priority=priority, role=None if role is None else MemberRole(role)
    )


def _describe_join_timeout(settings: Settings, join_timeout_s: float) -> str:
    """Return the error text for a node that no cluster admitted in time, with a hint if useful."""
    text = f"no node at {settings.join} has admitted this one in {join_timeout_s:g} s"
    own_address = str(settings.advertised or settings.listen_address)
    if len(settings.join_addresses) > 1 and own_address not in settings.join_addresses:
        text += f"; to found a cluster, each node's join has to name all of them, {own_address} too"
    return text


async def _wait_until_joined(
    server: Server, run_task: asyncio.Task[Stop], join_timeout_s: float | None
) -> None:
    """Wait until the node is ready to serve.

    Raises:
        TimeoutError: The node is still not a member after `join_timeout_s`.
        NodeStopped: The node stopped while starting.
    """
    started_at = asyncio.get_running_loop().time()
    while not server.program.is_ready:
        waited_s = asyncio.get_running_loop().time() - started_at
        raft = server.status.raft
        is_loading_or_member = raft is None or raft.configuration.members
        if join_timeout_s is not None and waited_s > join_timeout_s and not is_loading_or_member:
            raise TimeoutError(_describe_join_timeout(server.settings, join_timeout_s))
        await asyncio.wait((run_task,), timeout=_POLL_INTERVAL_S)
        if run_task.done():
            raise stopped_error(run_task)
