"""The shards and key counts in a node's INFO, which `leto.server.node_info` has parsed."""

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from leto.kv.sharding.slots import SLOT_COUNT
from leto.server.addresses import Address, parse_address
from leto.server.node_info import NodeInfo, numbered_fields, parse_subfields

ALL_SLOTS: Final = f"0-{SLOT_COUNT - 1}"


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

    shard_id: int  # the `cluster_id` in the INFO of its nodes
    slots: str  # as `first-last`
    nodes: Mapping[str, Address]  # client addresses by name; empty if the shard is missing


def parse_slot_range(text: str) -> range:
    """Parse an inclusive range of hash slots such as `0-8191`. Empty text gives an empty range."""
    first, _, last = text.partition("-")
    return range(int(first), int(last) + 1) if last else range(0)


def list_other_shards(info: NodeInfo) -> Sequence[Shard]:
    """Return the shards listed in a node's INFO, except its own, in the order of their slots.

    INFO has one field for each shard, named `group0`, `group1` and so on.
    """
    shards: list[Shard] = []
    for fields in map(parse_subfields, numbered_fields(info.fields, "group")):
        name_address_pairs = [node.rpartition("@") for node in fields["nodes"].split(";")]
        nodes = {
            name: address
            for name, _, text in name_address_pairs
            if (address := parse_address(text))
        }
        if fields["state"] != "own":
            shards.append(Shard(shard_id=int(fields["id"], 16), slots=fields["slots"], nodes=nodes))
    return shards


def own_slots(info: NodeInfo) -> str:
    """Return the slots of a node's shard as `first-last`; empty if it owns none."""
    return info.fields.get("slots", ALL_SLOTS)


def advise_on_dns(seen_at: str) -> str:
    """Return the end of an error about a member that its peers see at this address, if at any."""
    address = parse_address(seen_at)
    return f"; its peers see it at {address.host}, so DNS may be outdated" if address else ""
