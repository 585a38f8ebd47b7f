"""Plain sentences for what happens in the playground, and labels for its log entries."""

import re
from collections.abc import Iterator
from typing import Final

from leto.control_commands import CLOCK, DATABASE, LEVEL
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Payload
from leto.server.log.entries import batch_spans, decode_requests
from leto_sim.reports.text import NodeSummary
from leto_sim.reports.view.recording import MessageFlight

# For each pattern of a message's trace text: its kind in the picture, and its sentence.
_MESSAGES: Final = (
    (r"AppendEntries .*\[\]", "heartbeat", "{source} sends {target} a heartbeat: it still leads."),
    (r"AppendEntries .*\[(\d+)@\d+\]", "entries", "{source} sends entry {0} to {target}."),
    (
        r"AppendEntries .*\[(\d+)@\d+\.\.(\d+)@",
        "entries",
        "{source} sends entries {0} to {1} to {target}.",
    ),
    (
        r"appended .* (\d+)$",
        "reply",
        "{source} confirms to {target} that it has the log up to {0}.",
    ),
    (
        r"not appended",
        "reply",
        "{source} tells {target} that their logs differ at an earlier entry.",
    ),
    (r"PreVote", "vote", "{source} asks whether {target} would vote for it."),
    (r"pre-vote granted", "vote", "{source} would vote for {target}."),
    (r"pre-vote refused", "vote", "{source} would not vote for {target}."),
    (r"RequestVote t(\d+)", "vote", "{source} asks {target} for its vote in term {0}."),
    (r"vote granted t(\d+)", "vote", "{source} sends {target} its vote in term {0}."),
    (r"vote refused", "vote", "{source} denies {target} its vote."),
    (r"TimeoutNow", "vote", "{source} asks {target} to take over as the leader."),
    (r"InstallSnapshot", "snapshot", "{source} sends its snapshot to {target}."),
    (r"snapshot", "snapshot", "{source} confirms the snapshot to {target}."),
    (r"ReadIndex", "other", "Before it answers a read, {source} asks {target} what is committed."),
    (r"read index .* (\d+)$", "other", "{source} tells {target} that entry {0} is committed."),
    (r"dials", "other", "{source} tries to connect to {target}."),
    (r"", "other", "{source} sends {target} a message that is not part of Raft."),
)
_ROLE_CHANGES: Final = {
    "pre-candidate": "{name} hears from no leader, and asks whether it could win an election.",
    "candidate": "{name} starts an election for term {term}, and votes for itself.",
    "leader": "{name} has the votes of a majority, and leads term {term}.",
    "follower": "{name} becomes a follower in term {term}.",
}


def explain_message(flight: MessageFlight) -> tuple[str, str]:
    """Return the kind of a message, such as `vote`, and a sentence that says what it means."""
    return next(
        (kind, sentence.format(*match.groups(), source=flight.source, target=flight.target))
        for pattern, kind, sentence in _MESSAGES
        if (match := re.match(pattern, flight.text))
    )


def explain_change(before: NodeSummary, after: NodeSummary) -> Iterator[str]:
    """Yield a sentence for each notable difference between two consecutive states of a node."""
    name = after.name
    if before.is_up != after.is_up:
        yield f"{name} starts, and reads its disk." if after.is_up else f"{name} has crashed."
    if not (before.role and after.role):
        return
    if after.role != before.role:
        yield _ROLE_CHANGES[after.role].format(name=name, term=after.term)
    has_voted = (after.term, after.voted_for) != (before.term, before.voted_for)
    if has_voted and after.voted_for not in {"", name}:
        yield f"{name} votes for {after.voted_for} in term {after.term}."
    if after.role == "leader" and after.commit_index > before.commit_index:
        yield f"A majority has stored entry {after.commit_index}, so {name} commits it."
    if (compacted_index := after.log[0]) > before.log[0]:
        yield f"{name} has a snapshot now, and no longer needs the log entries up to {compacted_index}."


def label_entry(payload: Payload) -> str:
    """Return a short text for a log entry: its commands, or in brackets what else it holds."""
    if not isinstance(payload, Command):
        return "(members)" if isinstance(payload, Configuration) else "(no-op)"
    commands = [
        b" ".join(request).decode("utf-8", "replace")
        for _, _, start, end, _ in batch_spans(payload.data)
        for request in decode_requests(payload.data, start, end)
        if (request[2:] if request[0] == DATABASE else request)[0] not in {CLOCK, LEVEL}
    ]
    return "; ".join(commands) or "(internal)"
