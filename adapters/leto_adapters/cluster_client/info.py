"""The reply to INFO, from a node of any release."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Final

import attrs

from leto.kv.sharding.slots import SLOT_COUNT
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


def numbered_fields(info: InfoFields, prefix: str) -> Iterator[str]:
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


def parse_join_addresses(info: InfoFields) -> Sequence[Address]:
    """Return the addresses in a node's -join, which older releases do not report."""
    return [address for text in info.get("join", "").split(",") if (address := parse_address(text))]


def parse_other_shards(info: InfoFields) -> Sequence[Shard]:
    """Return the shards listed in a node's INFO, except its own, in the order of their slots.

    INFO has one field for each shard, named `group0`, `group1` and so on.
    """
    shards: list[Shard] = []
    for fields in map(parse_subfields, numbered_fields(info, "group")):
        name_address_pairs = [node.partition("@") for node in fields["nodes"].split(";")]
        nodes = {
            name: address
            for name, _, text in name_address_pairs
            if (address := parse_address(text))
        }
        if fields["state"] != "own":
            shards.append(Shard(shard_id=fields["id"], slots=fields["slots"], nodes=nodes))
    return shards


def parse_member_fields(info: InfoFields) -> Mapping[str, InfoFields]:
    """Return the fields of each member listed in a node's INFO, by member name."""
    return {
        fields["name"]: fields for fields in map(parse_subfields, numbered_fields(info, "member"))
    }
