"""This node among several groups: joins the parts of this folder, and serves their commands.

    RAFT DIVIDE, RAFT WEIGH, RAFT MEET       operators; the leader carries them out
    RAFT GROUP id                            a node of another group opens its connection
    RAFT TELL id [rows]                      it tells its table, and gets this node's report
    RAFT RELAY PUBLISH channel message       it passes a message of its clients on

Responsible for these commands, for sending a JOIN to the group that has the name, and for the moment at which this node leaves
for a new group.
"""

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Final

import attrs

from leto.kv import KeyValueMachine, help_or_error
from leto.kv.groups import changes
from leto.kv.groups.table import Group, GroupTable, decode_groups
from leto.kv.requests.envelope import RELAYED
from leto.log_words import GROUPS_LEVEL, internal
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry
from leto.resp import OK, ErrorReply, Request, encode_requests, parse_integer
from leto.server.addresses import complete_address
from leto.server.admin.administration import text_of
from leto.server.admin.status import ServerStatus
from leto.server.clients.connections import ClientConnection, Serve
from leto.server.clients.personas import Persona
from leto.server.groups.connection import ANY_GROUP, Broken, GroupConnection
from leto.server.groups.description import Description
from leto.server.groups.directing import Directing
from leto.server.groups.division import Answer, Division, refused
from leto.server.groups.neighbours import Neighbours, report_or_reason
from leto.server.groups.passing import Passing
from leto.server.groups.report import Report
from leto.server.groups.weighing import weigh
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.log import Log
from leto.server.log.member import Member
from leto.server.log.slots import NoClient, WriteSlot
from leto.server.settings import CLIENT_PORT
from leto.steps import Steps
from leto.wire import ClusterId

_OTHER_GROUP: Final = ErrorReply("CLUSTERDOWN this node does not serve that group")
_NO_ADDRESSES: Final = ErrorReply(
    "BUSY the group at that address is still starting: try again; nothing was changed"
)
_MEET_WITHIN_US: Final = 2_000_000
_PUBLISHING: Final = (b"PUBLISH", b"SPUBLISH")


class Groups:
    """The parts that know other groups. The door to keys and values sets the two functions."""

    def __init__(self, host: Host, log: Log, machine: KeyValueMachine) -> None:
        self._host = host
        self._log = log
        self._machine = machine
        self.neighbours = Neighbours(host, machine)
        self.directing = Directing(host.turn, self.neighbours)
        self.passing = Passing(host, log, machine, self.neighbours)
        self.hold_clients: Callable[[bool], None] = lambda _is_held: None
        self.when_slots_changed: Callable[[], None] = lambda: None
        self._member: Member | None = None  # once the node has booted, as is the next line
        self._division: Division | None = None
        self._is_moving = False  # to a new group, whose first command this node has not applied
        self._own_slots: range | None = None
        self.neighbours.when_changed = self._table_changed
        machine.groups_changed = self._groups_changed

    def describe(self, status: ServerStatus) -> Description:
        """The description of the groups for this node's status."""
        return Description(status, self._machine, self.neighbours, self.directing)

    def booted(self, member: Member, entries: Sequence[Entry]) -> None:
        """The node has booted, with these entries in its log."""
        changed = [one.payload for one in entries if isinstance(one.payload, Configuration)]
        member.identity.awaits_groups = any(
            after.voters == before.dividing for before, after in pairwise(changed)
        )
        self._member = member
        self._division = Division(self._host, self._log, self._machine, member, self.neighbours)
        self.neighbours.booted(member.consensus)
        member.serve_groups, member.when_configured = self._carry_out, self._configured

    def role_changed(self) -> None:
        """The core's role, term or leader has changed."""
        if self._division is not None:
            self._division.role_changed()

    # --- the log ---------------------------------------------------------------------------

    def _groups_changed(self, words: Request) -> None:
        """The state machine has applied a change of the groups, or has been restored."""
        member, table = self._member, self._machine.groups
        assert member is not None, "the node applies entries only after its boot"
        if words and words[0] == changes.DIVIDE and table is not None:
            self._move_if_named(member, table, table.owner_of(int(words[2])))
        elif self.neighbours.serves(member.identity.cluster_id):
            self._is_moving = False
        self.neighbours.refresh()
        self._configured()
        if words and changes.ends_sweep(words):
            # The snapshot frees the disk of the other group's keys, and a restart need not replay the division.
            self._host.timers.call_in(0, lambda: member.replica.request_snapshot(lambda _: None))

    def _move_if_named(self, member: Member, table: GroupTable, new: Group) -> None:
        """Leave for the new group. After a restart the node applies the entry again, but has left already."""
        identity = member.identity
        is_named = any(node.node_id == identity.node_id for node in new.founders)
        if is_named and identity.cluster_id == table.us:
            self._is_moving = True
            member.divide(ClusterId(new.group_id), changes.begin_group(new.group_id))
            self.neighbours.suspend()

    def _configured(self) -> None:
        """Clients of a dividing member wait until its new group serves: otherwise both groups would send them away."""
        member, division = self._member, self._division
        assert member is not None, "the node has booted"
        assert division is not None, "the node has booted"
        is_dividing = member.identity.node_id in member.replica.status.configuration.dividing
        self.hold_clients(is_dividing or self._is_moving)
        division.look_soon()

    def _table_changed(self) -> None:
        table = self.neighbours.table
        self.directing.groups_changed()
        self._machine.tell_published = None if table is None else self._published
        if self._division is not None:
            self._division.look_soon()
        if table is not None and table.own_slots != self._own_slots:
            self._own_slots = table.own_slots
            self._host.turn.info(
                "slots of this group", first=table.own_slots.start, last=table.own_slots.stop - 1
            )
            self._host.timers.call_in(0, self.when_slots_changed)  # not in the middle of an entry

    def _published(self, request: Request) -> None:
        """Only the leader passes messages on, and none of earlier terms: the last leader may have done that."""
        if self._log.timekeeper.is_leading:
            self.neighbours.relay(request)

    # --- commands of other nodes -----------------------------------------------------------

    def before_raft(self, serve_raft: Serve) -> Serve:
        """Serve the subcommands of RAFT that other groups send, and give all others to `serve_raft`."""

        def serve(connection: ClientConnection, request: Request) -> None:
            subcommand, words = request[1].upper(), request[2:]
            if subcommand == b"GROUP" and len(words) == 1:
                connection.persona = Persona.CLUSTER
                connection.reply(OK if self._is_meant(words[0]) else _OTHER_GROUP)
            elif subcommand == b"TELL" and words:
                self._hear(connection, words)
            elif subcommand == b"RELAY" and len(words) == len(("PUBLISH", "channel", "message")):
                connection.reply(self._publish(words) or OK)
            else:
                serve_raft(connection, request)

        return serve

    def _is_meant(self, text: bytes) -> bool:
        """Whether this node serves the group that another node expects here."""
        member = self._member
        if member is None or not self._log.objections.holds_what_others_do:
            return False
        us = member.identity.cluster_id
        return text in {b"%x" % us, b"%x" % ANY_GROUP} and self.neighbours.serves(us)

    def _hear(self, connection: ClientConnection, words: Request) -> None:
        if not self._is_meant(words[0]):
            connection.reply(_OTHER_GROUP)
            return
        rows = decode_groups(words[1]) if len(words) > 1 else None
        if rows is not None and words[0] != b"%x" % ANY_GROUP:
            self.neighbours.hear(rows)
        if self.neighbours.table is None:
            connection.reply(ErrorReply("ERR the cluster of this node has not divided"))
        else:
            connection.reply(self.neighbours.report().as_reply())

    def _publish(self, words: Request) -> ErrorReply | None:
        if words[0].upper() not in _PUBLISHING or self._machine.command_level < GROUPS_LEVEL:
            return _OTHER_GROUP
        objection = self._log.objections.to_writes(is_passed_on=True)
        request = internal(RELAYED, *words)
        body = encode_requests([request])
        if objection is None and len(body) > self._host.settings.limits.write_bytes_max:
            objection = errors.too_large(len(body), self._host.settings.limits.write_bytes_max)
        if objection is None:
            slot = WriteSlot(NoClient(), [request], self._host.turn.now)
            self._log.batches.add(slot, body, may_grow=False)
            self._log.deadlines.owe(slot)
        return objection

    def before_join(self, serve_join: Serve) -> Serve:
        """Send a JOIN on to the group that has had a member of that name, and give all others to `serve_join`.

        A node keeps its -join when it moves to a new group. If it then loses its disk, it asks the old group.
        """

        def serve(connection: ClientConnection, request: Request) -> None:
            group = self._group_of(text_of(request[2]))
            neighbour = self.neighbours.by_id.get(group.group_id) if group else None
            if neighbour is None:
                serve_join(connection, request)
            else:
                connection.reply(errors.not_leader(neighbour.node.inner_address))

        return serve

    def _group_of(self, name: str) -> Group | None:
        """The youngest group that has a node of this name, or was founded by one; None if this group has the member."""
        table, member = self.neighbours.table, self._member
        if table is None or member is None or member.replica.status.configuration.named(name):
            return None
        groups = [
            group
            for group in table.groups
            if any(node.name == name for node in (*group.nodes, *group.founders))
        ]
        return max(groups, key=lambda group: group.born_ms, default=None)

    # --- commands of operators, at the leader ------------------------------------------------

    def _carry_out(self, request: Request, answer: Answer) -> None:
        division, subcommand, words = self._division, request[1].upper(), request[2:]
        assert division is not None, "the node has booted"
        first_slot = parse_integer(words[0]) if words else None
        if not self._log.timekeeper.is_leading:
            answer(errors.LOADING)  # this leader may not have applied the last division yet
        elif subcommand == b"WEIGH" and not words:
            self._host.background.add(self._weigh(division.table.own_slots, answer))
        elif subcommand == b"MEET" and len(words) == 1:
            self._meet(division, text_of(words[0]), answer)
        elif subcommand != b"DIVIDE" or not words:
            answer(help_or_error(request))
        elif [word.upper() for word in words] == [b"CANCEL"]:
            division.cancel(answer)
        elif first_slot is None or len(words) == 1:
            answer(
                refused(
                    "name the first slot and the nodes of the new group: RAFT DIVIDE 8192 b1 b2 b3"
                )
            )
        else:
            division.begin(first_slot, [text_of(word) for word in words[1:]], answer)

    def _weigh(self, slots: range, answer: Answer) -> Steps[None]:
        answer((yield from weigh(self._machine, slots)))

    def _meet(self, division: Division, text: str, answer: Answer) -> None:
        """RAFT MEET: this group was restored from a backup, and takes its place among the groups at that address."""
        address = complete_address(text, CLIENT_PORT)
        if address is None or not address.names_a_host:
            answer(refused(f"'{text}' is not the host:port of a node's client port"))
            return
        connection = GroupConnection(self._host, str(address), ANY_GROUP)
        self._host.timers.call_in(_MEET_WITHIN_US, lambda: connection.fail("no answer in time"))

        def answered(replies: list[bytes] | Broken) -> None:
            connection.fail("the node has answered")
            report = report_or_reason(replies)
            if isinstance(report, str):
                answer(refused(f"cannot meet {address}: {report}"))
            else:
                self._take_place(division, report, answer)

        connection.ask([(b"RAFT", b"TELL", b"%x" % ANY_GROUP)], answered)

    def _take_place(self, division: Division, report: Report, answer: Answer) -> None:
        table, objection = division.table, division.objection_to_groups()
        own = table.own
        if own is None or objection is not None:
            answer(objection or refused("a restored group has replaced this one"))
            return
        theirs = GroupTable(report.rows, 0)
        if not any(group.nodes for group in theirs.groups):
            answer(_NO_ADDRESSES)  # without an address, this group could never reach the other one
            return
        other = theirs.row_at(own.first_slot)
        if other is not None and other.group_id != own.group_id:
            if other.group_id in report.alive_ids:
                answer(
                    refused(
                        f"the group of slot {own.first_slot} is alive there: stop its nodes first"
                    )
                )
                return
            own = attrs.evolve(own, born_ms=max(own.born_ms, other.born_ms + 1))
        division.write(changes.learn(table.us, (*table.rows, *report.rows, own)), answer)
