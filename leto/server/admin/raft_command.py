"""RAFT: the commands with which operators change a cluster.

Responsible for reading the subcommands, and for the words of their answers. `leto.server.log.member` carries them out.
"""

from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

import attrs

from leto.kv import CommandGroup, Kind, help_or_error
from leto.raft.actions import Outcome, Refusal, Refused, Unknown
from leto.raft.configuration import ChangeLease, ChangePriority, ChangeRole, MemberRole
from leto.resp import OK, ErrorReply, Reply, Request, parse_integer
from leto.server.log import errors
from leto.server.log.member import LocalMember

command = CommandGroup("cluster", kind=Kind.SERVER)
command("RAFT", "admin noscript no_multi; 0.1.0", "Administer the cluster")
command(
    "RAFT TRANSFER [name]",
    "0.1.0",
    "Make this member the leader, or without a name the most suitable one",
)
command(
    "RAFT PRIORITY name priority",
    "0.1.0",
    "Prefer members with a higher priority as leaders; a member with 0 never leads",
)
command(
    "RAFT ROLE name (VOTER | LEARNER)",
    "0.1.0",
    "Give a member a vote, or let it only store data and answer reads",
)
command(
    "RAFT LEASE milliseconds",
    "0.1.0",
    "Set the length of read leases, for nodes with -reads lease; 0: no leases",
)
command(
    "RAFT UPGRADE",
    "0.2.0",
    "Use all features of this release, once all nodes run it; after that no node can go back",
)
command(
    "RAFT BACKUP (BEGIN [LOCAL | RDB] | NEXT)",
    "0.2.0",
    "Freeze all data, then return it in parts; `leto backup` uses this command",
)
command(
    "RAFT COMPARE",
    "0.2.0",
    "Compare the data of all nodes, and name the first keys that differ",
)
command(
    "RAFT DIVIDE (CANCEL | first-slot name ...)",
    "0.3.0",
    "Make these learners a group of their own, which owns the slots from this one on; `leto divide` uses"
    " this command. CANCEL takes the slots back if all these nodes are lost before their group has begun",
)
command("RAFT WEIGH", "0.3.0", "Find the slot that divides the data of this group into two halves")
command(
    "RAFT MEET address",
    "0.3.0",
    "Let this group, which was restored from a backup, take its place among the groups at this address",
)
command(
    "RAFT FOUND WITHOUT address ...",
    "0.2.0",
    "Found a new cluster although these nodes are dead at its first start: send this to a node that"
    " waits for them",
)
command(
    "RAFT RECOVER LOST name ...",
    "0.1.0",
    "Continue without these members after a majority is lost for good, and without data that only"
    " they had: send this to the survivor with the longest log",
)

ReplyCallback: TypeAlias = Callable[[Reply], None]

PRIORITY_MAX: Final = 100


@attrs.frozen
class AdminCommand:
    """A valid command: `execute` carries it out, and answers once."""

    execute: Callable[[LocalMember, ReplyCallback], None]
    needs_leadership: bool = True


def parse_raft_command(request: Request) -> AdminCommand | Reply:
    """Read a RAFT command; return its order, or the reply if there is nothing to carry out."""
    subcommand, arguments = request[1].upper(), [decode_arg(argument) for argument in request[2:]]
    match subcommand, arguments:
        case b"TRANSFER", []:
            return AdminCommand(lambda node, answer: _transfer_leadership(node, None, answer))
        case b"TRANSFER", [name]:
            return AdminCommand(lambda node, answer: _transfer_leadership(node, name, answer))
        case b"COMPARE", []:
            return AdminCommand(lambda node, answer: node.start_consistency_check(answer))
        case b"PRIORITY", [name, text]:
            return _parse_priority(name, text)
        case b"ROLE", [name, text]:
            return _parse_role(name, text)
        case b"LEASE", [text]:
            return _parse_lease(text)
        case b"DIVIDE" | b"MEET" | b"WEIGH", _:
            return AdminCommand(lambda node, answer: node.serve_shard_command(request, answer))
        case b"UPGRADE", []:
            return AdminCommand(lambda node, answer: node.upgrade(answer))
        case b"FOUND", [without, *named] if without.upper() == "WITHOUT" and named:
            return AdminCommand(
                lambda node, answer: node.own_membership.bootstrap_without(named, answer),
                needs_leadership=False,
            )
        case b"FOUND", _:
            return ErrorReply("ERR name the nodes that are dead: RAFT FOUND WITHOUT 10.0.0.3")
        case b"RECOVER", [lost, *names] if lost.upper() == "LOST" and names:
            return AdminCommand(
                lambda node, answer: _force_recovery(node, names, answer), needs_leadership=False
            )
        case b"RECOVER", _:
            return ErrorReply("ERR name the members that are lost for good: RAFT RECOVER LOST name")
        case _:
            return help_or_error(request)


# --- changes of the configuration -------------------------------------------------------


def _parse_priority(name: str, text: str) -> AdminCommand | ErrorReply:
    priority = parse_integer(text.encode())
    if priority is None or not 0 <= priority <= PRIORITY_MAX:
        return ErrorReply(f"ERR a priority is a number from 0 to {PRIORITY_MAX}")
    return AdminCommand(
        lambda node, answer: node.membership.change_member(
            name, lambda node_id: ChangePriority(node_id, priority), answer
        )
    )


_ROLES: Final = {
    # The leader gives the member its vote once it has caught up (§4.2.1).
    "VOTER": MemberRole.JOINING,
    "LEARNER": MemberRole.LEARNER,
}


def _parse_role(name: str, text: str) -> AdminCommand | ErrorReply:
    role = _ROLES.get(text.upper())
    if role is None:
        return ErrorReply(f"ERR a role is VOTER or LEARNER, not '{text}'")

    def perform(node: LocalMember, answer: ReplyCallback) -> None:
        member = node.raft_driver.status.configuration.named(name)
        if role is MemberRole.JOINING and member is not None and member.is_voter:
            answer(OK)  # a voter that joins again would lose its vote for a while
        else:
            node.membership.change_member(name, lambda node_id: ChangeRole(node_id, role), answer)

    return AdminCommand(perform)


def _parse_lease(text: str) -> AdminCommand | ErrorReply:
    milliseconds = parse_integer(text.encode())
    if milliseconds is None or milliseconds < 0:
        return ErrorReply("ERR a lease is a number of milliseconds, 0 for none")
    return AdminCommand(
        lambda node, answer: node.membership.change_lease(ChangeLease(milliseconds * 1000), answer)
    )


# --- leadership, and the loss of a quorum ---------------------------------------------


def _transfer_leadership(node: LocalMember, name: str | None, answer: ReplyCallback) -> None:
    target = None
    if name is not None:
        member = node.raft_driver.status.configuration.named(name)
        if member is None:
            answer(ErrorReply(f"ERR no such member '{name}'"))
            return
        target = member.node_id
        if target == node.identity.node_id:
            answer(OK)
            return
    node.raft_driver.request_transfer(
        target, lambda outcome: answer(_transfer_reply(outcome, name))
    )


def _transfer_reply(outcome: Outcome, name: str | None) -> Reply:
    refusals = {
        Refusal.CANNOT_LEAD: "no other member can lead; nothing was changed"
        if name is None
        else f"'{name}' cannot lead: it is not a voter, has priority 0, or lacks too much",
        Refusal.TIMED_OUT: "the member did not take over in time; nothing was changed",
    }
    return _outcome_to_reply(outcome, refusals, errors.CHANGE_UNKNOWN)


def _force_recovery(node: LocalMember, lost: list[str], answer: ReplyCallback) -> None:
    status = node.raft_driver.status
    possible = status.possible_members.values()
    unknown = sorted(set(lost) - {member.name for member in possible})
    if unknown:
        answer(ErrorReply(f"ERR no such member '{unknown[0]}'; nothing was changed"))
        return
    dividing = [m for m in status.configuration.members if m.role is MemberRole.SPLITTING]
    silent = [m.name for m in dividing if not (m.name in lost or node.links.is_alive(m.node_id))]
    if silent and node.identity.node_id not in status.configuration.splitting:
        # This node may lack the dividing entry. A new group that runs tells this node which slots it has.
        answer(
            ErrorReply(
                f"ERR {silent[0]} may have moved to a new group, and does not answer; nothing was changed."
                " Start that node; if it is lost too, add its name"
            )
        )
        return
    staying = [m for m in status.configuration.everyone if m not in dividing]
    asked = {node.identity.node_id, *(member.node_id for member in staying)}
    # If the removal of this node is not committed, it is still a survivor. Other nodes whose removal is not committed
    # are not: most often they have left long ago, and this node has not heard of the commit.
    survivors = tuple(
        member.node_id for member in possible if member.name not in lost and member.node_id in asked
    )
    node.force_recovery(lost, survivors, lambda outcome: answer(_recover_reply(outcome)))


_RECOVERY_REFUSAL_TEXTS: Final = {
    Refusal.QUORUM_ALIVE: (
        "a quorum seems to be alive; nothing was changed. `leto status` shows the leader"
    ),
    Refusal.CANNOT_LEAD: (
        "this node is itself among the lost, or was removed: send the command to a survivor"
    ),
    Refusal.SPLIT_PENDING: (
        "this node is about to move to a new group, so it cannot continue the old one; nothing was changed."
        " Send the command to a survivor that stays"
    ),
    Refusal.SURVIVOR_SILENT: (
        "a survivor has not voted for this node; nothing was changed. If its log is longer, send the"
        " command to that survivor; if it is lost too, add its name; otherwise repeat the command"
    ),
}
_RECOVERY_UNDECIDED: Final = ErrorReply(
    "UNKNOWN the survivors have not agreed yet: look at INFO raft on each of them"
)


def _recover_reply(outcome: Outcome) -> Reply:
    return _outcome_to_reply(outcome, _RECOVERY_REFUSAL_TEXTS, _RECOVERY_UNDECIDED)


def _outcome_to_reply(
    outcome: Outcome, refusals: Mapping[Refusal, str], unknown: ErrorReply
) -> Reply:
    """OK, or why an order was refused: by `refusals`, or else in the core's words."""
    match outcome:
        case Refused(refusal=refusal):
            reason = refusals.get(refusal, f"{refusal.value}; nothing was changed")
            return ErrorReply(f"ERR {reason}")
        case Unknown():
            return unknown
        case _:
            return OK


def decode_arg(argument: bytes) -> str:
    """Decode an argument, such as a name; bytes that are not UTF-8 become replacement characters."""
    return argument.decode("utf-8", "replace")
