"""The life of an embedded node: open its directory, join the cluster, run the block, and stop."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import (
    AsyncExitStack,
    asynccontextmanager,
    closing,
    suppress,
)
from functools import partial
from pathlib import Path
from typing import Any, Final

import attrs

from leto.server.log.repair.state import REPLACING_FILE
from leto.server.program import NodeStopped, NotDone, ObjectMachine
from leto.server.program.base_machine import ProgramMachine
from leto.server.program.replicated_machine import ReplicatedMachine
from leto.server.program.session_machine import SessionMachine
from leto.server.server import Server
from leto.server.settings import DataOrigin, Settings
from leto.server.world import ClockTicked, LogLevel, Stop
from leto.wal.frames import segment_number
from leto.wire import NO_CLUSTER
from leto_adapters import logs
from leto_adapters.replicated.calls.caller import Caller, check_renames
from leto_adapters.replicated.calls.handle import cancel_when_stopped, stopped_error
from leto_adapters.replicated.disk.adapter import DiskAdapter
from leto_adapters.replicated.disk.hooks import MachineHooks
from leto_adapters.replicated.disk.machine import DiskMachine
from leto_adapters.replicated.disk_node import BytesCodec, DiskNode
from leto_adapters.replicated.hosting.arguments import NodePlan
from leto_adapters.replicated.hosting.runner import ServerRunner
from leto_adapters.replicated.machine import Machine, attach_caller
from leto_adapters.replicated.node import ReplicatedNode
from leto_adapters.replicated.objects import DiskObject, ReplicatedObject
from leto_adapters.runtime.directory import DataDirectory, DirectoryInUse

_CATCH_UP_TIMEOUT_S: Final = 5.0  # after this, the block of a machine on disk starts anyway
_FIRST_WARNING_S: Final = 5.0  # longer than an election
_WARNING_INTERVAL_S: Final = 60.0
_POLL_INTERVAL_S: Final = 0.02  # how often to check whether a starting node has joined


@asynccontextmanager
async def run_node(
    machine: Any,  # noqa: ANN401 - any kind of machine that `replicate` accepts
    machine_wrapper: ReplicatedMachine | None,
    plan: NodePlan,
) -> AsyncGenerator[Any]:
    """Start a node, wait until it has joined, run the block, and then stop the node.

    `machine_wrapper` is the server's wrapper for a `Machine`, or None for any other machine. The
    block gets a replicated object itself, and otherwise the node's handle.
    """
    async with AsyncExitStack() as resources:
        directory = resources.enter_context(
            closing(_lock_directory(plan, is_shareable=machine_wrapper is not None))
        )
        for warning in plan.embedder.warnings:
            logs.log(LogLevel.WARNING, warning.text)
        server_machine: ReplicatedMachine | DiskAdapter | ObjectMachine
        if isinstance(machine, DiskObject | DiskMachine):
            server_machine = await resources.enter_async_context(
                _open_disk_machine(machine, directory, plan)
            )
        else:
            server_machine = machine_wrapper or ObjectMachine(machine)
        if isinstance(server_machine, SessionMachine):
            server_machine.wanted_key_ttl_ms = plan.key_ttl_ms
        settings = _with_bootstrap_priority(plan.settings, server_machine)
        runner = ServerRunner(attrs.evolve(plan, settings=settings), server_machine, directory)
        if isinstance(server_machine, DiskAdapter):
            server_machine.run_in_next_turn = partial(_run_in_turn, runner)
        run_task = runner.start()  # no `await` may come between this and the `try`
        resources.callback(runner.close)
        if isinstance(server_machine, DiskAdapter):
            server_machine.hooks.server_status = lambda: runner.server.status
            server_machine.hooks.reload_files = runner.reload_files
        try:
            node_class = DiskNode if isinstance(machine, DiskMachine) else ReplicatedNode
            node = node_class(machine, runner.server, runner.runtime, run_task, plan.timeout_s)
            caller = _attach_caller(machine, server_machine, node)
            runner.on_restart = partial(_adopt_new_server, runner, node, caller)
            hooks = machine if isinstance(machine, MachineHooks) else MachineHooks()
            async with hooks.around_node(node):
                await wait_until_joined(runner, run_task, plan.join_timeout_s)
                catching_up = node.start_catching_up()
                if machine_wrapper is not None and caller is not None:
                    await _wait_for_majority(runner, catching_up)
                    if run_task.done():
                        raise stopped_error(run_task)
                    check_renames(machine_wrapper)
                    caller.log_time.update(runner.server)
                    resources.callback(
                        asyncio.create_task(
                            caller.log_time.keep_updating(lambda: runner.server)
                        ).cancel
                    )
                if caller is not None:
                    await prepare_log(node, caller, catching_up)
                if run_task.done():  # the replay has failed, so the program must not see its data
                    raise stopped_error(run_task)
                _warn_if_not_imported(server_machine, plan.initial)
                async with (
                    _run_background_work(machine, server_machine),
                    cancel_when_stopped(run_task),
                ):
                    yield machine if isinstance(machine, ReplicatedObject) else node
        finally:
            runner.request_stop("the program left the `with` block")
            await _wait_until_done(run_task)
        if not run_task.cancelled() and (
            run_task.exception() is not None or run_task.result().exit_code
        ):
            raise stopped_error(run_task) from run_task.exception()


@asynccontextmanager
async def _run_background_work(
    machine: object, server_machine: ProgramMachine
) -> AsyncGenerator[None]:
    """Run the background work of an object on disk for the duration of a block."""

    async def run(work: Callable[[], Awaitable[None]]) -> None:
        with suppress(NodeStopped):
            await work()

    tasks: list[asyncio.Task[None]] = []
    if isinstance(machine, DiskObject) and isinstance(server_machine, DiskAdapter):
        all_work = machine._background_work(server_machine.report_damage)  # noqa: SLF001 - not for programs
        tasks = [asyncio.create_task(run(work)) for work in all_work]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()


def _lock_directory(plan: NodePlan, *, is_shareable: bool) -> DataDirectory:
    """Open and lock the data directory."""
    try:
        return DataDirectory(plan.directory, plan.embedder.wording)
    except DirectoryInUse as error:
        if is_shareable:
            hint = "to let a web server's workers share one node, pass shared_by_workers=True"
            error.args = (f"{error}; {hint}",)
        raise


@asynccontextmanager
async def _open_disk_machine(
    machine: DiskObject | DiskMachine, directory: DataDirectory, plan: NodePlan
) -> AsyncGenerator[DiskAdapter]:
    """Open a state machine on disk for the duration of a block, and yield the server's adapter."""
    if isinstance(machine, DiskObject):
        adapter = DiskAdapter(
            machine.disk_machine, machine.call_codec, directory.path, machine.comparable_part
        )
    else:
        adapter = DiskAdapter(machine, BytesCodec(), directory.path, wording=plan.embedder.wording)
    has_log = any(
        segment_number(file.name) is not None or file.name == REPLACING_FILE
        for file in directory.files()
    )
    try:
        await adapter.open(plan.initial, has_log=has_log)
        yield adapter
    finally:
        with closing(adapter):
            await _wait_until_done(adapter.when_idle())


def _with_bootstrap_priority(settings: Settings, server_machine: ProgramMachine) -> Settings:
    """Return settings under which the node with the cluster's initial state bootstraps it.

    The highest priority wins: a restored backup, imported data, then the first node in `join`.
    """
    if isinstance(server_machine, DiskAdapter):
        initial_data = server_machine.initial_data
        settings = attrs.evolve(settings, initial_data=initial_data)
        if server_machine.is_imported:
            is_restored = initial_data is not None and initial_data.origin is DataOrigin.RESTORED
            return attrs.evolve(settings, bootstrap_priority=4 if is_restored else 3)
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
        attach_caller(machine, caller)
    elif isinstance(machine, DiskObject):
        machine.caller = caller
    elif isinstance(node, DiskNode):
        node.caller = caller
    return caller


async def _wait_for_majority(runner: ServerRunner, catching_up: asyncio.Future[None]) -> None:
    """Wait until an object has all acknowledged changes, because programs read it directly.

    A restarted node does not know how much of its log is committed. There is no timeout, because
    the next host that starts may need this one's vote.
    """
    await asyncio.wait([catching_up], timeout=_FIRST_WARNING_S)
    while not catching_up.done():
        status = runner.server.status
        view = status.cluster_view
        if view is not None and view.identity.other_cluster_id != NO_CLUSTER:
            logs.log(
                LogLevel.WARNING,
                "the program waits, because another cluster may have its data",
                remedy=view.cluster_mismatch.description,
            )
        elif view is not None and status.leader_address is None:
            absent = [
                member.name
                for member in view.raft.configuration.members
                if member.node_id != view.identity.node_id and not view.links.is_up(member.node_id)
            ]
            logs.log(
                LogLevel.WARNING,
                "the program waits for a majority of the hosts, because its data may be old",
                unreachable=", ".join(absent),
                remedy="start them, or run leto recover if they are lost",
            )
        else:
            logs.log(LogLevel.WARNING, "the program waits until this host has caught up")
        await asyncio.wait([catching_up], timeout=_WARNING_INTERVAL_S)


async def prepare_log(
    node: ReplicatedNode[Any], caller: Caller, catching_up: asyncio.Future[None]
) -> None:
    """Wait a while for the machine to be up to date, and then start or upgrade its log."""
    with suppress(NotDone, TimeoutError):
        async with asyncio.timeout(_CATCH_UP_TIMEOUT_S):
            await asyncio.wait([catching_up])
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


async def wait_until_joined(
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
