"""Strategies for what is said and stored: all that the formats of the wire and the log can hold."""

from typing import get_args

import attrs
from hypothesis import strategies as st

from leto.raft import messages
from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.entries import Command, Entry, HardState, Noop, SnapshotMark
from leto.raft.types import EntryId, NodeId
from leto.wire.values import COUNTER_LIMIT

counters = st.integers(0, COUNTER_LIMIT - 1)
words = st.integers(0, 2**32 - 1)
long_words = st.integers(0, 2**64 - 1)
entry_ids = st.builds(EntryId, counters, counters)
members = st.builds(
    Member,
    node_id=long_words.map(NodeId),
    name=st.text(max_size=20),
    address=st.text(max_size=20),
    role=st.sampled_from(MemberRole),
    priority=words,
)
some_members = st.lists(members, max_size=3, unique_by=lambda member: member.node_id).map(tuple)
configurations = st.builds(
    Configuration, some_members, some_members, lease_us=words, is_forced=st.booleans()
)
payloads = st.builds(Noop) | st.builds(Command, st.binary()) | configurations
logs = st.lists(st.builds(Entry, entry_ids, payloads), max_size=4).map(tuple)
hard_states = st.builds(
    HardState, counters, st.none() | long_words.map(NodeId), was_admitted=st.booleans()
)
marks = st.builds(
    SnapshotMark,
    last_included=entry_ids,
    before_log=entry_ids,
    configuration=configurations,
    size_bytes=counters,
    checksum=words,
)


def any_message(**fields):
    """Any of Raft's messages, each field drawn as its name says."""
    flags = dict.fromkeys(
        ("vote_granted", "is_transfer", "needs_space", "frees_space", "is_lagging", "wants_share"),
        st.booleans(),
    )
    return st.one_of(
        st.builds(
            kind, **{field.name: (flags | fields)[field.name] for field in attrs.fields(kind)}
        )
        for kind in get_args(messages.Message)
    )
