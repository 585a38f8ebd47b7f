"""An example of each message between nodes.

`python -m tests.released.messages` stores them as this version encodes them, in `wire-1.N.bin`. A
release does that once, and the next release must understand the file.
"""

from pathlib import Path

from leto.raft import messages
from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.entries import Command, Entry, Noop, SnapshotMark
from leto.raft.types import EntryId
from leto.wire import (
    WIRE_MAJOR,
    WIRE_MINOR,
    AdminCommandResponse,
    BatchRejected,
    CheckMessage,
    ForwardedAdminCommand,
    ForwardedBatch,
    Goodbye,
    GoodbyeCode,
    Hello,
    Ping,
    Proof,
    RejectionCode,
    Subject,
    UsageReport,
    encode,
)

UNIX_MS = 1_797_795_400_000
VOTER = Member(node_id=1, name="id1", address="a:1")
LEARNER = Member(node_id=2, name="id2", address="b:1", role=MemberRole.LEARNER, priority=0)
MEMBERS = Configuration((VOTER, LEARNER), lease_us=5)
FIRST, SECOND, LAST = EntryId(1, 7), EntryId(2, 8), EntryId(2, 9)
ENTRIES = (Entry(FIRST, Noop()), Entry(SECOND, Command(b"x")), Entry(LAST, MEMBERS))
MARK = SnapshotMark(
    last_included=LAST, configuration=MEMBERS, size_bytes=3, checksum=7, before_log=FIRST
)


def file_of(minor):
    return Path(__file__).with_name(f"wire-{WIRE_MAJOR}.{minor}.bin")


def examples(minor):
    """Return the messages that a node of this minor version stores."""
    batch = {"term": 3, "incarnation": 5, "batch_id": 6, "acl_fingerprint": 7}
    shared_lease = [
        messages.ReadIndex(term=3, read_id=4, wants_share=True),
        messages.ReadIndexResponse(term=3, read_id=4, index=9, share_us=5),
    ]
    return [
        Hello(
            cluster_id=0xC1,
            node_id=2,
            name="id2",
            incarnation=3,
            peer_address="10.0.0.2:15379",
            client_address="10.0.0.2:5379",
            blank=True,
            command_level=12,
            sought=1,
            nonce=b"n" * 16,
            announced="outside:5379",
            program_version=4,
            process_id=(1 << 63) + 7,
            is_job=True,
            minor=minor,
        ),
        Ping(UNIX_MS, term=3, stamp_us=4, has_readers=True, question=5, answer=6),
        Goodbye(GoodbyeCode.REMOVED, "not a member", is_forced=True),
        Proof(b"p" * 32),
        ForwardedBatch(**batch, may_grow=True, has_scripts=True, data=b"writes", until_ms=UNIX_MS),
        ForwardedBatch(**batch, may_grow=False, has_scripts=False, data=b"", is_withdrawn=True),
        BatchRejected(6, RejectionCode.GROWTH, "MISCONF"),
        ForwardedAdminCommand(8, b"command", until_ms=UNIX_MS, acl_fingerprint=7),
        AdminCommandResponse(8, b"+OK\r\n"),
        CheckMessage(Subject.KEYS, 9, 10, b"keys"),
        UsageReport(1000, ((0, b"key", 2),)),
        messages.AppendEntries(
            term=3,
            round=4,
            prev=EntryId(1, 6),
            entries=ENTRIES,
            leader_commit=5,
            lease_us=6,
            frees_space=True,
        ),
        messages.AppendEntriesResponse(term=3, round=4, match_index=9, is_lagging=True),
        messages.AppendEntriesResponse(
            term=3, round=4, match_index=0, conflict=messages.Conflict(SECOND, FIRST)
        ),
        messages.PreVote(term=3, round=4, last=LAST, needs_space=True),
        messages.PreVoteResponse(term=3, round=4, vote_granted=True),
        messages.RequestVote(term=3, last=LAST, is_transfer=True),
        messages.RequestVoteResponse(term=3, vote_granted=True),
        messages.TimeoutNow(term=3, needs_space=True),
        messages.InstallSnapshot(term=3, transfer=4, snapshot=MARK, offset=0, data=b"abc"),
        messages.InstallSnapshotResponse(term=3, transfer=4, next_offset=3, match_index=9),
        messages.ReadIndex(term=3, read_id=4),
        messages.ReadIndexResponse(term=3, read_id=4, index=9),
        messages.ReadIndexResponse(term=3, read_id=4, index=None),
        *(shared_lease if minor >= 8 else ()),
    ]


if __name__ == "__main__":
    file_of(WIRE_MINOR).write_bytes(b"".join(map(encode, examples(WIRE_MINOR))))
