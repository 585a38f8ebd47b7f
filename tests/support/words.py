"""What a golden trace says of each action: one line, the same in every run.

Entries are `index@term` with what they carry; ids that a node issued are `life.number`.
"""

from typing import assert_never

from leto.raft import actions, messages, traces
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Noop


def of_node(node_id):
    return "nobody" if node_id is None else f"id{node_id}"


def of_action(node, action, now):
    """The line for what a node ordered; a role is said by `of_role`."""
    match action:
        case actions.Send(to=to, message=message):
            return f"{node} -> {of_node(to)} {of_message(message)}"
        case actions.Write():
            return f"{node} writes {_of_write(action)}"
        case actions.Apply(entries=entries):
            return f"{node} applies {_of_entries(entries)}"
        case actions.TakeSnapshot(last_included=last_included):
            return f"{node} takes a snapshot as of {last_included}"
        case actions.RestoreSnapshot(snapshot=snapshot):
            return f"{node} restores the snapshot as of {snapshot.last_included}"
        case actions.ReadSnapshotChunk():
            return f"{node} reads {action.size_bytes} bytes of the snapshot at {action.offset}"
        case actions.ReadEntries(first=first, last_index=last_index):
            return f"{node} reads the entries from {first} to {last_index}"
        case actions.Compact(before_log=before_log):
            return f"{node} compacts up to {before_log}"
        case actions.Answer(request_id=request_id, outcome=outcome):
            return f"{node} answers r{request_id}: {_of_outcome(outcome, now)}"
        case actions.AnnounceRole(role=role, term=term, leader=leader):
            return f"{node} is {role.value} in term {term}, led by {of_node(leader)}"
        case actions.FailStop(reason=reason):
            return f"{node} stops for good: {reason}"
        case actions.Trace(record=record):
            return f"{node} . {traces.describe(record, of_node)}"
        case _:
            assert_never(action)


def of_message(message):
    return f"{type(message).__name__}@{message.term}{_details(message)}"


def _details(message):
    match message:
        case messages.AppendEntries():
            content = f" {_of_entries(message.entries)}" if message.entries else ""
            lease = f" lease={message.lease_us // 1000}ms" if message.lease_us else ""
            return (
                f" round={message.round} prev={message.prev}{content}"
                f" commit={message.leader_commit}{lease}"
            )
        case messages.AppendEntriesResponse(conflict=conflict):
            tail = f" rejects {conflict.rejected}, hint {conflict.hint}" if conflict else ""
            tail = " no room" if conflict == messages.NO_SPACE else tail
            return f" round={message.round} match={message.match_index}{tail}"
        case messages.PreVote():
            return f" last={message.last}{' for room' if message.needs_space else ''}"
        case messages.RequestVote():
            return f" last={message.last}{' by transfer' if message.is_transfer else ''}"
        case (
            messages.PreVoteResponse(vote_granted=granted)
            | messages.RequestVoteResponse(vote_granted=granted)
        ):
            return " granted" if granted else " refused"
        case messages.TimeoutNow():
            return " if there is room" if message.needs_space else ""
        case messages.InstallSnapshot():
            last_included = message.snapshot.last_included
            return f" as of {last_included} offset={message.offset} bytes={len(message.data)}"
        case messages.InstallSnapshotResponse():
            return f" next_offset={message.next_offset} match={message.match_index}"
        case messages.ReadIndex(read_id=read):
            return f" read={_of_id(read)}"
        case messages.ReadIndexResponse(read_id=read, index=index):
            return f" read={_of_id(read)} {'refused' if index is None else f'index={index}'}"
        case _:
            assert_never(message)


def of_entry(entry):
    match entry.payload:
        case Noop():
            return str(entry.id)
        case Command(data=data):
            return f"{entry.id}={data.decode()}"
        case Configuration():
            return f"{entry.id}:{of_configuration(entry.payload)}"


def of_configuration(configuration):
    """Voters by number, other members with their role, and from whom it comes while joint."""
    members = " ".join(map(_of_member, configuration.members))
    outgoing = " ".join(str(member.node_id) for member in configuration.outgoing)
    return (
        f"({members}"
        f"{f' from {outgoing}' if outgoing else ''}"
        f"{f' lease={configuration.lease_us // 1000}ms' if configuration.lease_us else ''}"
        f"{' forced' if configuration.is_forced else ''})"
    )


def _of_member(member):
    role = "" if member.is_voter else f":{member.role.value}"
    priority = "" if member.priority == 1 else f"!{member.priority}"
    return f"{member.node_id}{role}{priority}"


def _of_entries(entries):
    return f"[{' '.join(map(of_entry, entries))}]"


def _of_id(number):
    return f"{number >> 32}.{number & 0xFFFFFFFF}"


def _of_write(write):
    parts = [f"#{write.seq}"]
    if write.hard_state is not None:
        vote = of_node(write.hard_state.voted_for)
        parts.append(f"term={write.hard_state.current_term} vote={vote}")
    if write.truncate_from is not None:
        parts.append(f"truncate-from={write.truncate_from}")
    if write.entries:
        parts.append(_of_entries(write.entries))
    if write.chunk is not None:
        parts.append(f"chunk={write.chunk.offset}+{len(write.chunk.data)}")
    if write.snapshot is not None:
        mark = write.snapshot
        parts.append(f"snapshot={mark.last_included} log-after={mark.before_log}")
    return " ".join(parts)


def _of_outcome(outcome, now):
    match outcome:
        case actions.Committed(id=entry_id):
            return f"committed {entry_id}"
        case actions.Readable(index=index, policy=policy, valid_until=valid_until):
            until = "" if valid_until is None else f" for {(valid_until - now) // 1000}ms"
            return f"readable at {index} ({policy.value}{until})"
        case actions.SnapshotDone(last_included=last_included):
            return f"snapshot as of {last_included}"
        case actions.Transferred(to=to):
            return f"transferred to {of_node(to)}"
        case actions.Refused(refusal=refusal, leader=leader):
            return f"refused, {refusal.value}; leader is {of_node(leader)}"
        case actions.Unknown(leader=leader):
            return f"unknown; leader is {of_node(leader)}"
        case _:
            assert_never(outcome)
