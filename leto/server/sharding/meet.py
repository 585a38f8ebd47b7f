"""RAFT MEET and RAFT SERVE, with which an operator puts a restored shard into service.

RAFT MEET also reconnects shards whose addresses have all changed. The leader executes it in four
steps:

1. It fetches the shard map of the node at the given address.
2. If one side is a *newcomer* (a restored shard that knows no other shard's nodes), it asks every
   node of the other side for a report, to find out which shards are alive.
3. It proposes the joined map, if `leto.server.sharding.meet_plan` accepts it. Gossip then carries
   the map to the other shards.
4. It gives the cluster's current users to the newcomer, and replies only then. So the passwords of
   the backup no longer work when the operator sees OK.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import attrs

from leto.kv import KeyValueMachine
from leto.kv.sharding import changes
from leto.kv.sharding.shard_map import Shard, ShardMap
from leto.kv.sharding.slots import parse_slots
from leto.resp import OK, ErrorReply, Reply
from leto.server.addresses import parse_partial_address
from leto.server.host.host import Host
from leto.server.host.identity import NodeIdentity
from leto.server.log.members.probe import Probe
from leto.server.settings import CLIENT_PORT
from leto.server.sharding.connection import ANY_SHARD
from leto.server.sharding.gossip import fetch_report
from leto.server.sharding.gossip_report import GossipReport
from leto.server.sharding.meet_plan import (
    MeetRejected,
    MeetSide,
    Survey,
    check_other_slots_unchanged,
    choose_slots,
    plan_replacement,
    plan_serving_alone,
)
from leto.server.sharding.shared_state import SharedStateSync
from leto.server.sharding.split import ReplyCallback, ShardSplitter, admin_error

_REPORT_TIMEOUT_US: Final = 1_500_000  # two rounds must fit into the deadline of a reply
_SHARD_STILL_STARTING: Final = ErrorReply(
    "BUSY the shard at that address is still starting: try again; nothing was changed"
)
_SHARD_REPLACED_REASON: Final = (
    "a restored shard has replaced this one. To use the data of this shard, save it with leto"
    " backup --local, and pass that file to leto restore --slots"
)


@attrs.frozen(kw_only=True)
class _MeetRequest:
    """An operator's `RAFT MEET address [REPLACE slots] [INTO store-id]`."""

    address: str
    confirmed_slots: range | None
    confirmed_store_id: str
    on_reply: ReplyCallback


def _parse_meet(args: Sequence[str], on_reply: ReplyCallback) -> _MeetRequest:
    """Parse the arguments of RAFT MEET, or raise `MeetRejected`."""
    address = parse_partial_address(args[0], CLIENT_PORT)
    if address is None or not address.has_specific_host:
        raise MeetRejected(f"{args[0]!r} is not the host:port of a node's client port")
    options = dict(zip([keyword.upper() for keyword in args[1::2]], args[2::2], strict=False))
    slots_text, store_id_text = options.pop("REPLACE", ""), options.pop("INTO", "")
    confirmed_slots = parse_slots(slots_text)
    if options or len(args) % 2 == 0 or (slots_text and confirmed_slots is None):
        raise MeetRejected("the syntax is RAFT MEET address [REPLACE first-last] [INTO store-id]")
    return _MeetRequest(
        address=str(address),
        confirmed_slots=confirmed_slots,
        confirmed_store_id=store_id_text.lower(),
        on_reply=on_reply,
    )


@attrs.define(eq=False)
class MeetCommands:
    """The leader's handler of RAFT MEET and RAFT SERVE."""

    _host: Host
    _identity: NodeIdentity
    _machine: KeyValueMachine
    _splitter: ShardSplitter  # writes the shard map
    _shared_state: SharedStateSync

    def serve_alone(self, on_reply: ReplyCallback) -> None:
        """Serve RAFT SERVE: let a restored shard serve its slots without meeting another shard.

        Until then, the shard is *held*: `held_slots` records the slots that it will take.
        """
        held_slots, own_shard_id = (
            self._machine.stored_shard_map.held_slots,
            self._own_side.shard_map.own_shard_id,
        )
        if held_slots is None:
            is_replaced = self._splitter.shard_map.own_shard is None
            on_reply(admin_error(_SHARD_REPLACED_REASON) if is_replaced else OK)
            return
        rows = plan_serving_alone(self._new_own_row(held_slots.slots), held_slots.slots)
        self._splitter.propose(changes.release_shard_command(own_shard_id, rows), on_reply)

    def meet(self, args: Sequence[str], on_reply: ReplyCallback) -> None:
        """Serve RAFT MEET, given the arguments after the subcommand."""
        try:
            request = _parse_meet(args, on_reply)
        except MeetRejected as rejection:
            on_reply(admin_error(str(rejection)))
            return

        def on_report(report: GossipReport | str) -> None:
            if isinstance(report, str):
                on_reply(admin_error(f"cannot meet {request.address}: {report}"))
            else:
                self._run_step_or_reject(request, partial(self._compare_sides, request, report))

        if not self._identity.client_address.has_specific_host:
            self._learn_own_host(request.address)
        fetch_report(self._host, request.address, ANY_SHARD, (), _REPORT_TIMEOUT_US, on_report)

    def _learn_own_host(self, address: str) -> None:
        """Find this node's host by connecting to `address`, so that other shards can reach it.

        A node that listens on all interfaces usually learns it from a peer, but a restored node has
        none yet.
        """

        def on_response(_reply: Reply) -> None:
            self._identity.learn_host(probe.local_address)
            probe.close()

        probe = Probe(self._host, address, on_response, lambda _reason: None, _REPORT_TIMEOUT_US)

    @property
    def _own_side(self) -> MeetSide:
        """This node's shard map and store id, for comparison with those of the other node.

        A cluster that has never split uses the id of its only shard as its store id.
        """
        shard_map, store_id = self._splitter.shard_map, self._machine.stored_shard_map.store_id
        if self._machine.shard_map is None:
            store_id = shard_map.own_shard_id
        return MeetSide(shard_map=shard_map, store_id=store_id)

    def _new_own_row(self, slots: range) -> Shard:
        """Build the shard map row of this restored shard. Its nodes are added by a later update."""
        return Shard(
            first_slot=slots.start,
            shard_id=self._splitter.shard_map.own_shard_id,
            created_at_ms=self._host.turn.unix_ms,
        )

    def _run_step_or_reject(self, request: _MeetRequest, meet_step: Callable[[], None]) -> None:
        """Run `meet_step` if this node can still write the shard map.

        If it cannot, or if the step raises `MeetRejected`, send the error to the operator.
        """
        error = self._splitter.check_can_write_shard_map()
        try:
            if error is None:
                meet_step()
        except MeetRejected as rejection:
            error = admin_error(str(rejection))
        if error is not None:
            request.on_reply(error)

    def _compare_sides(self, request: _MeetRequest, report: GossipReport) -> None:
        """Continue RAFT MEET with the other node's `report`, by comparing its shard map with ours.

        If either shard already knows the other's nodes, the maps are simply merged. Otherwise they
        are joined after further checks. Raise `MeetRejected` if either shard has lost its slots.
        """
        ours = self._own_side
        theirs = MeetSide(
            shard_map=ShardMap(report.rows, report.shard_id), store_id=report.store_id
        )
        if theirs.shard_map.own_shard is None:
            raise MeetRejected(
                f"the shard at {request.address} owns no slots. If it has been restored, send"
                " RAFT MEET to it instead, with the address of a shard that owns slots"
            )
        if ours.shard_map.own_shard is None and self._machine.stored_shard_map.held_slots is None:
            raise MeetRejected(_SHARD_REPLACED_REASON)
        if not theirs.shard_map.own_shard.nodes:
            request.on_reply(_SHARD_STILL_STARTING)
        elif ours.knows_nodes_of(theirs) or theirs.knows_nodes_of(ours):
            self._propose_rows(
                request, report.rows
            )  # what gossip would do with the right addresses
        else:
            self._check_same_cluster(request, ours, theirs)
            self._join_sides(request, ours, theirs)

    def _check_same_cluster(self, request: _MeetRequest, ours: MeetSide, theirs: MeetSide) -> None:
        """Raise `MeetRejected` if the two nodes belong to different clusters.

        The operator can override this for a restored shard that knows no others (`is_alone`), by
        giving the other cluster's store id after INTO.
        """
        their_id = f"{theirs.store_id:016x}"
        is_confirmed = ours.is_alone and request.confirmed_store_id == their_id
        if is_confirmed or not ours.is_unrelated_to(theirs):
            return
        reason = (
            f"{request.address} belongs to another cluster: its store id is {their_id}, and this"
            f" node's is {ours.store_id:016x}. Check the address"
        )
        if self._machine.shard_map is None or theirs.is_alone:
            reason += ". To replace a lost shard, restore the backup with --slots FIRST-LAST"
        elif ours.is_alone:
            reason += (
                ". To add this backup to that cluster anyway, repeat the command with INTO"
                f" {their_id}"
            )
        raise MeetRejected(reason)

    def _join_sides(self, request: _MeetRequest, ours: MeetSide, theirs: MeetSide) -> None:
        """Join the shard maps of two nodes that do not know each other's shards.

        If one side is a restored shard that knows no others (`is_alone`), it may replace a shard of
        the other side, so that side's nodes are first surveyed to see which shards are alive.
        """
        if ours.is_alone:
            self._survey_nodes(
                request, theirs, partial(self._join_as_newcomer, request, theirs.store_id)
            )
        elif theirs.is_alone:
            self._survey_nodes(
                request, ours, partial(self._admit_newcomer, request, theirs.shard_map)
            )
        else:
            joined_map = ShardMap((*ours.shard_map.rows, *theirs.shard_map.rows), 0)
            for side in (ours, theirs):
                check_other_slots_unchanged(side.shard_map, joined_map, range(0))
            self._propose_rows(request, joined_map.rows)

    def _survey_nodes(
        self, request: _MeetRequest, established: MeetSide, on_survey: Callable[[Survey], None]
    ) -> None:
        """Fetch a gossip report from every node in the shard map of `established`.

        `established` is the side that a restored shard wants to join. When all nodes have answered
        or timed out, `on_survey` receives the summary, which says which shards are alive.
        """
        shard_map = established.shard_map
        targets = [(shard.shard_id, node) for shard in shard_map.shards for node in shard.nodes]
        responses: list[GossipReport | str] = []

        def on_response(response: GossipReport | str) -> None:
            responses.append(response)
            if len(responses) == len(targets):
                reports = [answer for answer in responses if isinstance(answer, GossipReport)]
                self._run_step_or_reject(
                    request, partial(on_survey, _summarize_reports(shard_map, reports))
                )

        for shard_id, node in targets:
            fetch_report(
                self._host, node.inner_address, shard_id, (), _REPORT_TIMEOUT_US, on_response
            )
        if not targets:
            request.on_reply(_SHARD_STILL_STARTING)

    def _join_as_newcomer(self, request: _MeetRequest, store_id: int, survey: Survey) -> None:
        """Propose a map in which this restored shard has taken its slots in the surveyed map."""
        own_map, held_slots = self._splitter.shard_map, self._machine.stored_shard_map.held_slots
        slots = (
            own_map.own_slots if held_slots is None else choose_slots(held_slots, survey.shard_map)
        )
        own_row = own_map.own_shard or self._new_own_row(slots)
        rows = _join_maps(request, own_row, slots, own_map, survey)
        self._propose_rows(request, rows, store_id, survey.shard_map.rows)

    def _admit_newcomer(
        self, request: _MeetRequest, newcomer_map: ShardMap, survey: Survey
    ) -> None:
        """Propose a map in which the restored shard at the other side has taken its slots."""
        assert newcomer_map.own_shard is not None, (
            "RAFT MEET must already have rejected a shard without slots"
        )
        rows = _join_maps(
            request, newcomer_map.own_shard, newcomer_map.own_slots, newcomer_map, survey
        )
        self._propose_rows(request, rows)

    def _propose_rows(
        self,
        request: _MeetRequest,
        rows: Sequence[Shard],
        store_id: int = 0,
        former_rows: Sequence[Shard] = (),
    ) -> None:
        """Propose to merge `rows` into this shard's map.

        A newcomer also stores the cluster's `store_id`, and its map so far, `former_rows`.
        """
        own_map = self._splitter.shard_map
        joined_map = ShardMap((*own_map.rows, *rows), own_map.own_shard_id)
        if joined_map.own_shard is None:
            raise MeetRejected(_SHARD_REPLACED_REASON)
        is_held = self._machine.stored_shard_map.held_slots is not None
        build_command = changes.release_shard_command if is_held else changes.merge_rows_command
        command = build_command(own_map.own_shard_id, joined_map.rows)

        def on_applied(reply: Reply) -> None:  # called while the entry is being applied
            self._host.timers.call_in(0, partial(self._reply_after_catch_up, request, reply))

        self._splitter.propose(command, on_applied, store_id=store_id, former_rows=former_rows)

    def _reply_after_catch_up(self, request: _MeetRequest, reply: Reply) -> None:
        """Send `reply`; if it is OK, first give the newest users to all shards that answer."""
        if reply != OK or self._machine.shard_map is None:
            request.on_reply(reply)
        else:
            self._shared_state.run(
                self._shared_state.spread_newest_version(), lambda _: request.on_reply(OK)
            )


def _summarize_reports(shard_map: ShardMap, reports: Sequence[GossipReport]) -> Survey:
    """Combine the reports of the nodes in `shard_map`, which may know newer rows than it has."""
    alive_ids = [shard_id for report in reports for shard_id in report.alive_shard_ids]
    reported_rows = [row for report in reports for row in report.rows]
    return Survey(
        shard_map=ShardMap((*shard_map.rows, *reported_rows), shard_map.own_shard_id),
        silent_shard_ids=tuple(
            [
                shard.shard_id
                for shard in shard_map.shards
                if shard.shard_id != shard_map.own_shard_id and shard.shard_id not in alive_ids
            ]
        ),
        pending_split_slots=tuple(
            [report.pending_split_slot for report in reports if report.pending_split_slot]
        ),
    )


def _join_maps(
    request: _MeetRequest, newcomer: Shard, slots: range, newcomer_map: ShardMap, survey: Survey
) -> tuple[Shard, ...]:
    """Return the merged rows of a restored shard's map and the surveyed cluster's map.

    `newcomer` is the restored shard's row, and takes `slots` from their present owners. Raise
    `MeetRejected` if they must not be replaced, or if any other shard's slots would change.
    """
    new_rows = plan_replacement(newcomer, slots, survey, request.confirmed_slots)
    joined_map = ShardMap((*survey.shard_map.rows, *newcomer_map.rows, *new_rows), 0)
    check_other_slots_unchanged(survey.shard_map, joined_map, slots)
    check_other_slots_unchanged(newcomer_map, joined_map, range(0))
    return joined_map.rows
