"""Visitors: nodes that vote only while they run, such as that of a job on another machine.

A job with the site's settings joins the cluster just as an added host does, and nothing tells
whether it will return. So a *visitor* becomes a learner when it stops, and a voter again when it
starts. A node is a visitor if it has joined at least three voters, has no `role`, and neither its
own `peers` nor those of the leader list it.

A node does not expect a learner with priority 0 to run, unless its `peers` list that learner. Every
release can store this mark, so it needs no command level. A node with `role="learner"` therefore
asks for that priority only once an operator has made it a voter.

Invariants:
    1. A node that has given up its vote has the state `NEW` or `VISITOR` in its directory, until it
       has the vote back. Older releases leave that file alone.
    2. A node gives up its vote only if there are three other voters, or members about to be ones.
"""

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager, suppress
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from leto.raft.configuration import Configuration, Member, MemberRole
from leto.resp import ErrorReply, Reply, Request
from leto.server.addresses import parse_address
from leto.server.log import errors
from leto.server.log.cluster_view import VISITOR_PRIORITY, is_marked_as_visitor
from leto.server.program import NotDone
from leto.server.world import LogLevel
from leto.wire import NO_CLUSTER
from leto_adapters import logs
from leto_adapters.database.node.preparation import has_log
from leto_adapters.database.node.settings import DEFAULT_PRIORITY, NodeSettings
from leto_adapters.database.node.write_lock import send_to_leader
from leto_adapters.replicated.hooks import MachineHooks
from leto_adapters.replicated.node import ReplicatedNode
from leto_adapters.stored_files.atomic import replace_file

COMMAND: Final = b"VISITOR"
"""The question how the leader sees an address and a name. Older leaders reply `LOADING`."""

_LISTED: Final = b"listed"  # in the leader's `peers`
_NEEDED: Final = b"needed"  # the other voters are too few
_MAY_LEAVE: Final = b"may-leave"

_STATE_FILE: Final = "joined-as"
_OTHER_VOTERS_MIN: Final = 3  # fewer could not lose a host
_EXIT_TIMEOUT_S: Final = 1.5
_ARRIVAL_TIMEOUT_S: Final = 0.25  # after this, a new node that is stopping asks the leader instead
_REPLY_TIMEOUT_S: Final = 0.5
_RETRY_S: Final = 0.1
_POLL_S: Final = 0.02
_PROMOTION_POLL_S: Final = 0.5


class State(StrEnum):
    """How a node has joined. A host has no file, like every node of an older release."""

    NEW = "new"  # it has never caught up with its cluster
    VISITOR = "visitor"
    HOST = "host"


def read_state(directory: Path) -> State:
    """Return the state of the node in a directory."""
    try:
        return State((directory / _STATE_FILE).read_text())
    except (FileNotFoundError, ValueError):
        return State.HOST


def answer(request: Request, peers: Iterable[str], configuration: Configuration) -> Reply:
    """Return the reply to `COMMAND` of a leader with these peers."""
    address, name = (word.decode(errors="replace") for word in request[1:3])
    if _is_listed(address, peers):
        return _LISTED
    return _MAY_LEAVE if _has_enough_voters_without(name, configuration) else _NEEDED


def _has_enough_voters_without(name: str, configuration: Configuration) -> bool:
    others = [each for each in configuration.members if each.name != name]
    return sum(each.role is not MemberRole.LEARNER for each in others) >= _OTHER_VOTERS_MIN


def _is_listed(address: str, peers: Iterable[str]) -> bool:
    return parse_address(address) in map(parse_address, peers)


class OwnVote:
    """The part of a node that finds out whether it is a visitor, and then manages its vote."""

    _node: ReplicatedNode[Any]

    def __init__(self, settings: NodeSettings, hooks: MachineHooks) -> None:
        self._settings = settings
        self._hooks = hooks
        self._address = settings.advertise or settings.address or ""
        is_listed = _is_listed(self._address, settings.peers)
        self._may_visit = bool(settings.peers) and not is_listed and settings.role is None
        self._state = read_state(settings.directory)

    def record_if_new(self) -> None:
        """Record that the node has yet to join its peers. Call this before it creates its log."""
        has_peers = any(not _is_listed(peer, [self._address]) for peer in self._settings.peers)
        if has_peers and not has_log(self._settings.directory):
            self._record(State.NEW)

    @asynccontextmanager
    async def manage(self, node: ReplicatedNode[Any]) -> AsyncGenerator[None, None]:
        """Get a visitor's vote during the block, and give it up at the end."""
        self._node = node
        tasks = [arrival := asyncio.create_task(self._arrive())]
        if self._settings.role == "learner" and self._settings.priority == VISITOR_PRIORITY:
            tasks.append(asyncio.create_task(self._follow_role_with_priority()))
        try:
            yield
        finally:
            try:
                if self._must_delay_stop:
                    tasks.append(departure := asyncio.create_task(self._depart(arrival)))
                    await asyncio.wait([departure], timeout=_EXIT_TIMEOUT_S)
                    if not departure.done():
                        self._warn_if_still_expected()
            finally:
                for task in tasks:
                    task.cancel()

    # --- the start -----------------------------------------------------------------------

    async def _arrive(self) -> None:
        if self._state is State.HOST:
            return
        try:
            member = await self._catch_up()
            if self._is_new:
                self._record(State.VISITOR if self._is_new_visitor(member) else State.HOST)
            if self._state is State.VISITOR:
                await self._restore_vote(member)
                if not self._may_visit or await self._ask_leader() == _LISTED:
                    self._record(State.HOST)
                else:
                    logs.log(LogLevel.INFO, "this node is a visitor, and votes only while it runs")
        except OSError as error:
            logs.log(LogLevel.WARNING, "cannot record how this node has joined", reason=str(error))

    async def _catch_up(self) -> Member:
        """Wait until the node knows the current configuration, and return its own entry."""
        while True:
            if self._node.program.is_ready:
                with suppress(NotDone):
                    await self._node.query(lambda _: None)
                    if (member := self._own_member) is not None:
                        return member
            await asyncio.sleep(_POLL_S)

    def _is_new_visitor(self, member: Member) -> bool:
        if member.role is MemberRole.LEARNER:  # it may have replaced a visitor that was away
            return is_marked_as_visitor(member)
        return self._may_visit and self._has_enough_other_voters

    async def _restore_vote(self, member: Member) -> None:
        priority = self._settings.priority
        if member.priority == VISITOR_PRIORITY != priority:
            await self._change(b"PRIORITY", b"%d" % (priority or DEFAULT_PRIORITY))
        if member.role is MemberRole.LEARNER and self._settings.role != "learner":
            await self._change(b"ROLE", b"VOTER")

    async def _follow_role_with_priority(self) -> None:
        """Give this node the priority 0 of its settings whenever it becomes a voter."""
        was_voter = False
        while True:
            await asyncio.sleep(_PROMOTION_POLL_S)
            if (member := self._own_member) is not None and member.is_voter != was_voter:
                was_voter = member.is_voter
                priority = VISITOR_PRIORITY if was_voter else DEFAULT_PRIORITY
                await self._change(b"PRIORITY", b"%d" % priority)

    # --- the stop ------------------------------------------------------------------------

    @property
    def _must_delay_stop(self) -> bool:
        if self._state is State.HOST or not self._node.is_running:
            return False
        if not self._may_visit:
            return self._node.has_caught_up  # then it is about to record that
        assert self._hooks.server_status is not None, "the node has started"
        view = self._hooks.server_status().cluster_view
        return view is not None and view.identity.cluster_id != NO_CLUSTER

    async def _depart(self, arrival: asyncio.Task[None]) -> None:
        while not arrival.done():  # its requests must not overtake those below
            await asyncio.wait([arrival], timeout=_ARRIVAL_TIMEOUT_S)
            must_ask = self._may_visit and self._is_new
            if must_ask and await self._ask_leader() == _MAY_LEAVE and self._is_new:
                # It is still fetching the database. At its next start, it finds itself marked.
                arrival.cancel()
                await self._change(b"PRIORITY", b"%d" % VISITOR_PRIORITY)
                await self._change(b"ROLE", b"LEARNER")
                return
        if self._state is State.VISITOR and self._has_enough_other_voters:
            # At the start, the leader may have been silent, of an older release, or this node.
            if await self._is_listed_by_other_leader():
                with suppress(OSError):  # then it asks again at its next start
                    self._record(State.HOST)
                return
            await self._change(b"ROLE", b"LEARNER")
            await self._change(b"PRIORITY", b"%d" % VISITOR_PRIORITY)

    async def _is_listed_by_other_leader(self) -> bool:
        while True:
            await self._give_up_leadership()
            reply = None if self._node.is_leader else await self._ask_leader()
            if isinstance(reply, bytes) or reply == errors.LOADING:
                return reply == _LISTED
            await asyncio.sleep(_POLL_S)

    def _warn_if_still_expected(self) -> None:
        member = self._own_member
        if self._may_visit and not (member and is_marked_as_visitor(member)):
            logs.log(
                LogLevel.WARNING,
                "this node may keep its vote while it is stopped",
                remedy=f"if it will not return, run leto remove {self._node.name}",
            )

    # --- shared by both ------------------------------------------------------------------

    @property
    def _own_member(self) -> Member | None:
        status = self._node.status
        return status.committed_configuration.member(status.node_id)

    @property
    def _has_enough_other_voters(self) -> bool:
        return _has_enough_voters_without(self._node.name, self._node.status.configuration)

    @property
    def _is_new(self) -> bool:
        return self._state is State.NEW

    def _record(self, state: State) -> None:
        file = self._settings.directory / _STATE_FILE
        if state is State.HOST:
            file.unlink(missing_ok=True)
        else:
            replace_file(file, state.encode())
        self._state = state

    async def _change(self, subcommand: bytes, value: bytes) -> None:
        """Repeat a subcommand of RAFT for this node until another node has committed it."""
        while True:
            await self._give_up_leadership()
            reply = await self._send(b"RAFT", subcommand, self._node.name.encode(), value)
            if reply is not None and not isinstance(reply, ErrorReply):
                return
            await asyncio.sleep(_RETRY_S)

    async def _give_up_leadership(self) -> None:
        if self._node.is_leader:
            with suppress(NotDone):
                await self._node.transfer_leadership()

    async def _ask_leader(self) -> Reply:
        return await self._send(COMMAND, self._address.encode(), self._node.name.encode())

    async def _send(self, *request: bytes) -> Reply:
        """Return the leader's reply to a request, or None if that does not come soon."""
        reply = send_to_leader(self._node, request)
        await asyncio.wait([reply], timeout=_REPLY_TIMEOUT_S)
        return reply.result() if reply.done() else None
