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

A cluster starts with the state of the node that bootstraps it. In the second way, that is a node
with an `initial` file, or else the one whose address comes first in `join`.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    closing,
    suppress,
)
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar, overload

import attrs

from leto.machine import StateMachine
from leto.raft import Config
from leto.raft.configuration import MemberRole
from leto.replicated.machine import context_of
from leto.server.admin.raft_command import PRIORITY_MAX
from leto.server.log.repair.state import REPLACING_FILE
from leto.server.program import NotDone, ObjectMachine
from leto.server.program.base_machine import ProgramMachine
from leto.server.program.replicated_machine import ReplicatedMachine
from leto.server.program.session_machine import SessionMachine
from leto.server.server import Server
from leto.server.settings import InvalidSettings, Settings
from leto.server.world import ClockTicked, LogLevel, Stop
from leto.wal.frames import segment_number
from leto_adapters import logs
from leto_adapters.certificates import Tls
from leto_adapters.directory import DataDirectory, DirectoryInUse, DirectoryUnusable
from leto_adapters.replicated.arguments import build_settings
from leto_adapters.replicated.caller import Caller
from leto_adapters.replicated.disk_adapter import DiskAdapter
from leto_adapters.replicated.disk_machine import DiskMachine
from leto_adapters.replicated.disk_node import BytesCodec, DiskNode
from leto_adapters.replicated.machine import Machine
from leto_adapters.replicated.multiprocess import shared_node
from leto_adapters.replicated.node import (
    ReplicatedNode,
    cancel_when_stopped,
    replace_flags_with_arguments,
    stopped_error,
)
from leto_adapters.replicated.objects import DiskObject, ReplicatedObject
from leto_adapters.replicated.runner import ServerRunner

JOIN_TIMEOUT_S: Final = 60.0
_CATCH_UP_TIMEOUT_S: Final = 5.0  # after this, the block starts with possibly stale data
_POLL_INTERVAL_S: Final = 0.02  # how often to check whether a starting node has joined

SharedT = TypeVar("SharedT", bound=ReplicatedObject)
DiskT = TypeVar("DiskT", bound=DiskMachine)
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
    repair: bool = True,
    initial: str | Path | None = None,
) -> AbstractAsyncContextManager[SharedT]: ...
@overload
def replicate(
    machine: DiskT,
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
    repair: bool = True,
    initial: str | Path | None = None,
) -> AbstractAsyncContextManager[DiskNode[DiskT]]: ...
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
    repair: bool = True,
    initial: str | Path | None = None,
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
    repair: bool = True,
    initial: str | Path | None = None,
) -> AbstractAsyncContextManager[Any]:
    """Run a node that replicates `machine` for the duration of an `async with` block.

    The block starts once the node is a voter of its cluster (or a learner, if that is its role).
    Only `InvalidSettings` is raised by this call; the other exceptions come from `async with`.

    Args:
        machine: A new `Machine`, `Sqlite` or `DiskMachine`, or a new object with `apply`,
            `snapshot` and `restore`. Its earlier state is restored from `directory`. A new cluster
            starts with the state of its first node: the one without `join`, or the first in `join`.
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
        initial: For a state machine on disk, a file with existing data, from which this node starts
            a new cluster. The file is copied. It is ignored once `directory` has data.
        repair: Whether a node with damaged data fetches a new copy from the nodes in `join`.
            Otherwise it stops with `NodeStopped`.

    Returns:
        An async context manager. For a `Machine` or `Sqlite`, it yields the object itself, whose
        commands can then be awaited. For a `DiskMachine`, it yields a `DiskNode`, and for any
        other state machine a `ReplicatedNode`.

    Raises:
        InvalidSettings: An argument is invalid.
        DirectoryUnusable: The directory cannot be created, opened or locked.
        FileNotFoundError: The node is new, and `initial` does not exist.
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
        repair=repair,
        initial=initial,
        program_version=_program_version(machine, machine_wrapper),
    )
    options = _NodeOptions(
        settings=_with_priority_and_role(settings, priority, role),
        directory=Path(directory),
        initial=None if initial is None else Path(initial),
        join_timeout_s=patience_s,
        timeout_s=timeout_s,
        tls=tls,
    )
    if not shared_by_workers:
        return _run_node(machine, machine_wrapper, options)
    if machine_wrapper is None:
        raise InvalidSettings("shared_by_workers=True: only a Machine can be shared")

    def start(hosted_machine: Machine) -> AbstractAsyncContextManager[Machine]:
        """Return the context that runs the shared node, for the worker that comes to host it.

        The node gets None as its timeout for calls, because each worker applies its own.
        """
        hosting_options = attrs.evolve(options, timeout_s=None)
        return _run_node(hosted_machine, ReplicatedMachine(hosted_machine), hosting_options)

    return shared_node(machine, machine_wrapper, name, Path(directory), start, timeout_s)


def _program_version(machine: object, machine_wrapper: ReplicatedMachine | None) -> int:
    """Return the version of the program that this node reports to the others, or 0 if none."""
    if isinstance(machine, DiskObject):
        return machine.reported_version
    return 0 if machine_wrapper is None else machine_wrapper.commands.version


@attrs.frozen(kw_only=True)
class _NodeOptions:
    """The validated arguments of `replicate`."""

    settings: Settings
    directory: Path
    initial: Path | None
    join_timeout_s: float | None  # limits the wait for admission
    timeout_s: float | None  # limits each later call
    tls: Tls | None


@asynccontextmanager
async def _run_node(
    machine: Any,  # noqa: ANN401 - any kind of machine that `replicate` accepts
    machine_wrapper: ReplicatedMachine | None,
    options: _NodeOptions,
) -> AsyncGenerator[Any, None]:
    """Start a node, wait until it has joined, run the block, and then stop the node.

    `machine_wrapper` is the server's wrapper for a `Machine`, or None for any other machine. The
    block gets a replicated object itself, and otherwise the node's handle.
    """
    async with AsyncExitStack() as resources:
        directory = resources.enter_context(
            closing(_lock_directory(options.directory, is_shareable=machine_wrapper is not None))
        )
        server_machine: ReplicatedMachine | DiskAdapter | ObjectMachine
        if isinstance(machine, DiskObject | DiskMachine):
            server_machine = await resources.enter_async_context(
                _open_disk_machine(machine, directory, options.initial)
            )
        else:
            server_machine = machine_wrapper or ObjectMachine(machine)
        settings = _with_bootstrap_priority(options.settings, server_machine)
        runner = ServerRunner(settings, server_machine, directory, options.tls)
        if isinstance(server_machine, DiskAdapter):
            server_machine.run_in_next_turn = partial(_run_in_turn, runner)
        run_task = await runner.start()
        try:
            node_class = DiskNode if isinstance(machine, DiskMachine) else ReplicatedNode
            node = node_class(machine, runner.server, runner.runtime, run_task, options.timeout_s)
            caller = _attach_caller(machine, server_machine, node)
            runner.on_restart = partial(_adopt_new_server, runner, node, caller)
            await _wait_until_joined(runner, run_task, options.join_timeout_s)
            if caller is not None:
                await _catch_up(node, caller)
            _warn_if_not_imported(server_machine, options.initial)
            async with cancel_when_stopped(run_task):
                yield machine if isinstance(machine, ReplicatedObject) else node
        finally:
            runner.request_stop("the program left the `with` block")
            await _wait_until_done(run_task)
        if not run_task.cancelled() and (
            run_task.exception() is not None or run_task.result().exit_code
        ):
            raise stopped_error(run_task) from run_task.exception()


def _lock_directory(path: Path, *, is_shareable: bool) -> DataDirectory:
    """Open and lock the data directory; an error names the arguments of `replicate`."""
    try:
        return DataDirectory(path)
    except DirectoryUnusable as error:
        message = replace_flags_with_arguments(str(error))
        if isinstance(error, DirectoryInUse) and is_shareable:
            message += "; to let a web server's workers share one node, pass shared_by_workers=True"
        error.args = (message,)
        raise


@asynccontextmanager
async def _open_disk_machine(
    machine: DiskObject | DiskMachine, directory: DataDirectory, initial: Path | None
) -> AsyncGenerator[DiskAdapter, None]:
    """Open a state machine on disk for the duration of a block, and yield the server's adapter."""
    if isinstance(machine, DiskObject):
        adapter = DiskAdapter(
            machine.disk_machine, machine.call_codec, directory.path, machine.comparable_part
        )
    else:
        adapter = DiskAdapter(machine, BytesCodec(), directory.path)
    has_log = any(
        segment_number(file.name) is not None or file.name == REPLACING_FILE
        for file in directory.files()
    )
    try:
        await adapter.open(None if has_log else initial)
        yield adapter
    finally:
        closing_task = adapter.close()
        await _wait_until_done(closing_task)
        closing_task.result()


def _with_bootstrap_priority(settings: Settings, server_machine: ProgramMachine) -> Settings:
    """Return settings under which the node with the cluster's initial state bootstraps it.

    The highest priority wins: a node with imported data, then the first node in `join`.
    """
    if isinstance(server_machine, DiskAdapter) and server_machine.is_imported:
        return attrs.evolve(settings, bootstrap_priority=3)
    own_address = str(settings.advertised or settings.listen_address)
    is_listed_first = own_address in settings.join_addresses[:1]
    return attrs.evolve(settings, bootstrap_priority=2 if is_listed_first else 1)


def _run_in_turn(runner: ServerRunner, work: Callable[[], None]) -> None:
    """Wake the node with a clock event, and run `work` when it next processes its events."""
    runner.server.program.call_soon(work)
    runner.runtime.post_event(ClockTicked())


def _attach_caller(
    machine: object, server_machine: ProgramMachine, node: ReplicatedNode[Any]
) -> Caller | None:
    """Route the commands of a machine with sessions to the node, and return their `Caller`.

    `machine` is the program's object, and `server_machine` the server's wrapper around it. A plain
    byte-level state machine has no sessions, so the result is None.
    """
    if not isinstance(server_machine, SessionMachine):
        return None
    caller = Caller(server_machine, node, node.program)
    if isinstance(machine, Machine):
        context_of(machine).caller = caller
    elif isinstance(machine, DiskObject):
        machine.caller = caller
    elif isinstance(node, DiskNode):
        node.caller = caller
    return caller


async def _catch_up(node: ReplicatedNode[Any], caller: Caller) -> None:
    """Wait a while for the machine to be up to date, because programs also read it directly."""
    with suppress(NotDone, TimeoutError):
        async with asyncio.timeout(_CATCH_UP_TIMEOUT_S):
            await node.query(lambda _: None, patience_s=None)
            await caller.prepare_log(is_leader=node.is_leader)


def _warn_if_not_imported(server_machine: ProgramMachine, initial: Path | None) -> None:
    """Log a warning if there is an `initial` file, but the cluster was started without one."""
    if initial and isinstance(server_machine, DiskAdapter) and not server_machine.is_imported:
        logs.log(
            LogLevel.WARNING,
            "the initial file is ignored, because the cluster was started without it",
            file=str(initial),
        )


def _adopt_new_server(
    runner: ServerRunner, node: ReplicatedNode[Any], caller: Caller | None
) -> None:
    """Connect the program's handles to the server that `runner` has started for a repair."""
    node.on_restart(runner.server, runner.runtime)
    if caller is not None:
        caller.reconnect(node.program)


async def _wait_until_done(task: asyncio.Future[Any]) -> None:
    """Wait for a task that closes files, and defer any cancellation until it has ended."""
    deferred_cancellation: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait((task,))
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


def _describe_join_timeout(server: Server, join_timeout_s: float) -> str:
    """Return the error text for a node that no cluster admitted in time, with a hint if useful."""
    settings, repair_wait_reason = server.settings, server.status.repair_state.wait_reason
    if repair_wait_reason:
        return (
            "this node's data is damaged, and no healthy majority has replaced it in"
            f" {join_timeout_s:g} s: {repair_wait_reason}"
        )
    text = f"no node at {settings.join} has let this node join within {join_timeout_s:g} s"
    own_address = str(settings.advertised or settings.listen_address)
    if len(settings.join_addresses) > 1 and own_address not in settings.join_addresses:
        text += (
            "; to bootstrap a cluster, list all nodes in the join= argument of each node,"
            f" including {own_address}"
        )
    return text


async def _wait_until_joined(
    runner: ServerRunner, run_task: asyncio.Task[Stop], join_timeout_s: float | None
) -> None:
    """Wait until the node is ready to serve.

    Raises:
        TimeoutError: The node is still not a member after `join_timeout_s`.
        NodeStopped: The node stopped while starting.
    """
    started_at = asyncio.get_running_loop().time()
    while not (server := runner.server).program.is_ready or server.status.is_loading:
        waited_s = asyncio.get_running_loop().time() - started_at
        raft = server.status.raft
        # A node that has a leader is admitted, and may be waiting for a large snapshot.
        is_unadmitted = raft is not None and not raft.configuration.members and raft.leader is None
        if not (is_unadmitted or server.status.repair_state.wait_reason):
            started_at += waited_s
        elif join_timeout_s is not None and waited_s > join_timeout_s:
            raise TimeoutError(_describe_join_timeout(server, join_timeout_s))
        await asyncio.wait((run_task,), timeout=_POLL_INTERVAL_S)
        if run_task.done():
            raise stopped_error(run_task)
