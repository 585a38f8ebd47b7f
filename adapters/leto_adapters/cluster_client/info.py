"""The reply to INFO, from a node of any release."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Final

import attrs

from leto.kv.sharding.slots import SLOT_COUNT
from leto.raft.types import EntryId
from leto.resp import Reply
from leto.server.addresses import Address, parse_address

ALL_SLOTS: Final = f"0-{SLOT_COUNT - 1}"
InfoFields = Mapping[str, str]


def parse_info(reply: Reply) -> Mapping[str, str]:
    """Parse an INFO reply into fields by name. Any other reply gives an empty dict."""
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else ""
    lines = [line.partition(":") for line in text.split("\r\n") if not line.startswith("#")]
    return {name: value for name, colon, value in lines if colon}


def parse_key_counts(info: Mapping[str, str]) -> Mapping[int, int]:
    """Return the key count of each database, from INFO fields such as `db0:keys=5,expires=0`."""
    return {
        int(name.removeprefix("db")): int(value.partition(",")[0].removeprefix("keys="))
        for name, value in info.items()
        if name.startswith("db") and value.startswith("keys=")
    }


@attrs.frozen(kw_only=True)
class Shard:
    """One Raft group of a sharded cluster: its hash slots and its nodes."""

    shard_id: str  # the `cluster_id` in the INFO of its nodes
    slots: str  # as `first-last`
    nodes: Mapping[str, Address]  # client addresses by name; empty if the shard is missing


def _numbered_fields(info: InfoFields, prefix: str) -> Iterator[str]:
    """Yield the values of INFO fields such as `member0`, `member1`, until one is missing."""
    for index in count():
        if f"{prefix}{index}" not in info:
            return
        yield info[f"{prefix}{index}"]


def parse_subfields(line: str) -> InfoFields:
    """Parse an INFO value such as `name=id1,role=voter` into a dict."""
    return dict([part.partition("=")[::2] for part in line.split(",")])


def parse_slot_range(text: str) -> range:
    """Parse an inclusive range of hash slots such as `0-8191`. Empty text gives an empty range."""
    first, _, last = text.partition("-")
    return range(int(first), int(last) + 1) if last else range(0)


def _parse_other_shards(info: InfoFields) -> Sequence[Shard]:
    """Return the shards listed in a node's INFO, except its own, in the order of their slots.

    INFO has one field for each shard, named `group0`, `group1` and so on.
    """
    shards: list[Shard] = []
    for fields in map(parse_subfields, _numbered_fields(info, "group")):
        name_address_pairs = [node.partition("@") for node in fields["nodes"].split(";")]
        nodes = {
            name: address
            for name, _, text in name_address_pairs
            if (address := parse_address(text))
        }
        if fields["state"] != "own":
            shards.append(Shard(shard_id=fields["id"], slots=fields["slots"], nodes=nodes))
    return shards


@attrs.frozen(kw_only=True)
class ListedMember:
    """A member, as another node lists it."""

    name: str
    node_id: str
    role: str  # voter, learner, joining or dividing
    client_address: str  # empty if the node does not know it
    link: str  # the state of the node's link to it
    link_error: str  # why the node rejects that link; empty if it does not
    priority: int
    match_index: int | None  # only a leader knows it, and only of its followers


@attrs.frozen(kw_only=True)
class NodeInfo:
    """A node's INFO. What its release or its state does not report is empty, 0 or None.

    Attributes:
        fields: All fields as text, for those that only one command reads.
        name: The node's name.
        node_id: Its id in hex; empty until it has booted.
        cluster_id: The id of its cluster or shard, in hex.
        version: Its release.
        raft_role: Whether it is a leader, a follower or a candidate.
        leader: The name of its leader.
        leader_address: The client address of that leader.
        last_id: The last entry of its log.
        is_loading: Whether it is still reading its files.
        is_damaged: Whether it waits to be replaced.
        slots: Its shard's slots as `first-last`; empty if it owns none.
        members: The members of its shard, by name.
        other_shards: The other shards, in the order of their slots.
        join_addresses: The addresses in its -join.
        problems: What keeps it from being healthy.
        warnings: Its other conditions.
    """

    fields: InfoFields
    name: str
    node_id: str
    cluster_id: str
    version: str
    raft_role: str
    leader: str
    leader_address: Address | None
    last_id: EntryId | None
    is_loading: bool
    is_damaged: bool
    slots: str
    members: Mapping[str, ListedMember]
    other_shards: Sequence[Shard]
    join_addresses: Sequence[Address]
    problems: tuple[str, ...]
    warnings: tuple[str, ...]

    @staticmethod
    def parse(fields: InfoFields) -> "NodeInfo":
        """Interpret the result of `parse_info`."""
        members = [_parse_member(line) for line in _numbered_fields(fields, "member")]
        has_log = "last_log_index" in fields
        return NodeInfo(
            fields=fields,
            name=fields.get("name", ""),
            node_id=fields.get("node_id", ""),
            cluster_id=fields.get("cluster_id", ""),
            version=fields.get("leto_version", ""),
            raft_role=fields.get("raft_role", ""),
            leader=fields.get("leader", ""),
            leader_address=parse_address(fields.get("leader_address", "")),
            last_id=EntryId(int(fields.get("last_log_term", 0)), int(fields["last_log_index"]))
            if has_log
            else None,
            is_loading=fields.get("loading") == "1",
            is_damaged=fields.get("repair_state") == "replacing",
            slots=fields.get("slots", ALL_SLOTS),
            members={member.name: member for member in members},
            other_shards=_parse_other_shards(fields),
            join_addresses=list(
                filter(None, map(parse_address, fields.get("join", "").split(",")))
            ),
            problems=tuple(_numbered_fields(fields, "problem")),
            warnings=tuple(_numbered_fields(fields, "warning")),
        )

    def __bool__(self) -> bool:
        """Return whether the node has answered with any field."""
        return bool(self.fields)

    @property
    def is_leader(self) -> bool:
        """True if the node leads its shard."""
        return self.raft_role == "leader"


def _parse_member(line: str) -> ListedMember:
    fields = parse_subfields(line)
    return ListedMember(
        name=fields["name"],
        node_id=fields.get("id", ""),
        role=fields.get("role", ""),
        client_address=fields.get("client_address", ""),
        link=fields.get("link", ""),
        link_error=fields.get("refused_for", ""),
        priority=int(fields.get("priority", 1)),
        match_index=int(fields["match_index"]) if "match_index" in fields else None,
    )


NO_INFO: Final = NodeInfo.parse({})
