"""Visitors: nodes that vote only while they run, such as that of a job without `role="job"`.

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
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from leto.raft.configuration import Configuration, Member, MemberRole
from leto.resp import Reply, Request
from leto.server.addresses import parse_address
from leto.server.log import errors
from leto.server.log.cluster_view import is_marked_as_visitor
from leto.server.settings import VISITOR_PRIORITY
from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.database.node.own_member import (
    EXIT_TIMEOUT_S,
    POLL_S,
    PROMOTION_POLL_S,
    OwnMember,
)
from leto_adapters.database.node.peers import Peers
from leto_adapters.database.node.preparation import has_log
from leto_adapters.database.node.settings import DEFAULT_PRIORITY, JOB_ROLE, NodeSettings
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
_ARRIVAL_TIMEOUT_S: Final = 0.25  # after this, a new node that is stopping asks the leader instead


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


def write_state(directory: Path, state: State) -> None:
    """Store the state of the node in a directory."""
    if state is State.HOST:
        (directory / _STATE_FILE).unlink(missing_ok=True)
    else:
        replace_file(directory / _STATE_FILE, state.encode())


async def answer(request: Request, peers: Peers, configuration: Configuration) -> Reply:
    """Return the reply to `COMMAND` of a leader with these peers."""
    address, name = (word.decode(errors="replace") for word in request[1:3])
    if await peers.include(address):
        return _LISTED
    return _MAY_LEAVE if _has_enough_voters_without(name, configuration) else _NEEDED


def _has_enough_voters_without(name: str, configuration: Configuration) -> bool:
    others = [each for each in configuration.members if each.name != name]
    return sum(each.role is not MemberRole.LEARNER for each in others) >= _OTHER_VOTERS_MIN


class OwnVote:
    """The part of a node that finds out whether it is a visitor, and then manages its vote."""

    _node: ReplicatedNode[Any]
    _member: OwnMember

    def __init__(self, settings: NodeSettings, hooks: MachineHooks) -> None:
        self._settings = settings
        self._hooks = hooks
        self._address = settings.advertise or settings.address or ""
        self._peers = Peers(settings.peers)
        is_listed = self._peers.include_literally(self._address)
        self._may_visit = bool(settings.peers) and not is_listed and settings.role is None
        self._state = read_state(settings.directory)

    def record_start(self) -> None:
        """Record that the node has yet to join its peers. Call this before it creates its log."""
        own_address = parse_address(self._address)
        has_peers = any(parse_address(peer) != own_address for peer in self._settings.peers)
        if has_peers and not has_log(self._settings.directory):
            self._record(State.NEW)

    @asynccontextmanager
    async def manage(self, node: ReplicatedNode[Any]) -> AsyncGenerator[None, None]:
        """Get a visitor's vote during the block, and give it up at the end."""
        self._node, self._member = node, OwnMember(node, self._hooks)
        tasks = [arrival := asyncio.create_task(self._arrive())]
        if self._settings.role == "learner" and self._settings.priority == VISITOR_PRIORITY:
            tasks.append(asyncio.create_task(self._follow_role_with_priority()))
        try:
            yield
        finally:
            try:
                if self._must_delay_stop:
                    tasks.append(departure := asyncio.create_task(self._depart(arrival)))
                    await asyncio.wait([departure], timeout=EXIT_TIMEOUT_S)
                    if not departure.done():
                        self._warn_if_still_expected()
            finally:
                for task in tasks:
                    task.cancel()

    # --- the start -----------------------------------------------------------------------

    async def _arrive(self) -> None:
        if self._state is State.HOST:
            return
        await self._check_own_peers()
        try:
            member = await self._member.catch_up()
            if self._is_new:
                self._record(State.VISITOR if self._is_new_visitor(member) else State.HOST)
            if self._state is State.VISITOR:
                await self._restore_vote(member)
                if not self._may_visit or await self._ask_if_listed() == _LISTED:
                    self._record(State.HOST)
                else:
                    self._warn_of_missing_role()
        except OSError as error:
            logs.log(LogLevel.WARNING, "cannot record how this node has joined", reason=str(error))

    def _is_new_visitor(self, member: Member) -> bool:
        if member.role is MemberRole.LEARNER:  # it may have replaced a visitor that was away
            return is_marked_as_visitor(member)
        return self._may_visit and self._has_enough_other_voters

    async def _restore_vote(self, member: Member) -> None:
        priority = self._settings.priority
        if member.priority == VISITOR_PRIORITY != priority:
            await self._member.change(b"PRIORITY", b"%d" % (priority or DEFAULT_PRIORITY))
        if member.role is MemberRole.LEARNER and self._settings.role != "learner":
            await self._member.change(b"ROLE", b"VOTER")

    async def _follow_role_with_priority(self) -> None:
        """Give this node the priority 0 of its settings whenever it becomes a voter."""
        was_voter = False
        while True:
            await asyncio.sleep(PROMOTION_POLL_S)
            if (member := self._member.committed) is not None and member.is_voter != was_voter:
                was_voter = member.is_voter
                priority = VISITOR_PRIORITY if was_voter else DEFAULT_PRIORITY
                await self._member.change(b"PRIORITY", b"%d" % priority)

    # --- the stop ------------------------------------------------------------------------

    @property
    def _must_delay_stop(self) -> bool:
        if self._state is State.HOST or not self._node.is_running:
            return False
        if not self._may_visit:
            return self._node.has_caught_up  # then it is about to record that
        return self._member.has_cluster

    async def _depart(self, arrival: asyncio.Task[None]) -> None:
        while not arrival.done():  # its requests must not overtake those below
            await asyncio.wait([arrival], timeout=_ARRIVAL_TIMEOUT_S)
            must_ask = self._may_visit and self._is_new
            if must_ask and await self._ask_if_listed() == _MAY_LEAVE and self._is_new:
                # It is still fetching the database. At its next start, it finds itself marked.
                arrival.cancel()
                self._warn_of_missing_role()
                await self._member.change(b"PRIORITY", b"%d" % VISITOR_PRIORITY)
                await self._member.change(b"ROLE", b"LEARNER")
                return
        if self._state is State.VISITOR and self._has_enough_other_voters:
            # At the start, the leader may have been silent, of an older release, or this node.
            if await self._is_listed_by_other_leader():
                with suppress(OSError):  # then it asks again at its next start
                    self._record(State.HOST)
                return
            await self._member.change(b"ROLE", b"LEARNER")
            await self._member.change(b"PRIORITY", b"%d" % VISITOR_PRIORITY)

    async def _is_listed_by_other_leader(self) -> bool:
        while True:
            await self._member.give_up_leadership()
            reply = None if self._node.is_leader else await self._ask_if_listed()
            if isinstance(reply, bytes) or reply == errors.LOADING:
                return reply == _LISTED
            await asyncio.sleep(POLL_S)

    def _warn_if_still_expected(self) -> None:
        member = self._member.committed
        if self._may_visit and not (member and is_marked_as_visitor(member)):
            self._member.warn_of_vote()

    # --- shared by both ------------------------------------------------------------------

    @property
    def _has_enough_other_voters(self) -> bool:
        return _has_enough_voters_without(self._node.name, self._node.status.configuration)

    @property
    def _is_new(self) -> bool:
        return self._state is State.NEW

    def _record(self, state: State) -> None:
        write_state(self._settings.directory, state)
        self._state = state

    async def _check_own_peers(self) -> None:
        """Notice if they list this node by name. A new host's name may resolve only later."""
        if self._may_visit and await self._peers.include(self._address):
            self._may_visit = False

    async def _ask_if_listed(self) -> Reply:
        """Return the leader's reply to `COMMAND`, unless this node's own settings decide."""
        request = (COMMAND, self._address.encode(), self._node.name.encode())
        reply, _ = await asyncio.gather(self._member.ask_leader(*request), self._check_own_peers())
        return reply if self._may_visit else _LISTED

    def _warn_of_missing_role(self) -> None:
        wording = self._settings.wording
        logs.log(
            LogLevel.WARNING,
            "this node is a visitor, and votes only while it runs; if it is killed, it counts as a"
            " dead host",
            remedy=f"for a job, pass {wording.setting('role', JOB_ROLE)}; for a host, list"
            f" {self._address} in {wording.option('join')}",
        )
