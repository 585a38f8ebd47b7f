"""CLUSTER: this node's cluster as clients of a Redis Cluster expect to find it.

Responsible for the texts. Each group is a shard, whose master is the group's leader. A
question whose answer names the master waits until there is one: a client that was told a wrong
one would go there.
"""

from typing import Final

from leto.kv import CommandGroup, Kind, help_or_error
from leto.kv.groups.slots import SLOT_COUNT, slot_of
from leto.resp import ErrorReply, MapReply, Reply, Request, Verbatim, parse_integer
from leto.server.admin.leadership import Leadership, Seen, Shard, id_of
from leto.server.clients.connections import ClientConnection
from leto.server.clients.personas import Persona
from leto.server.log import errors
from leto.server.log.member import Member
from leto.server.log.slots import OrderSlot

command = CommandGroup("cluster", kind=Kind.SERVER)
command(
    "CLUSTER",
    "loading stale no_multi; 3.0.0",
    "Describe the cluster",
    differs="Supports COUNTKEYSINSLOT, GETKEYSINSLOT, INFO, KEYSLOT, MYID, MYSHARDID, NODES, REPLICAS (SLAVES), SHARDS, SLOTS and HELP. After a request for slots or nodes, the connection gets `MOVED` for commands that the leader has to execute.",
)
command("CLUSTER COUNTKEYSINSLOT slot", "3.0.0", "Count the keys of a slot")
command("CLUSTER GETKEYSINSLOT slot count", "3.0.0", "List keys of a slot")
command("CLUSTER INFO", "3.0.0", "Describe the state of the cluster")
command("CLUSTER KEYSLOT key-name", "3.0.0", "Return the slot of a key")
command("CLUSTER MYID", "3.0.0", "Return the id of this node")
command("CLUSTER MYSHARDID", "7.2.0", "Return the id of this node's shard")
command("CLUSTER NODES", "3.0.0", "List the nodes")
command("CLUSTER REPLICAS node-id", "admin; 5.0.0", "List the followers of the leader")
command("CLUSTER SHARDS", "7.0.0", "List the nodes and slots of each shard")
command("CLUSTER SLAVES node-id", "admin; 3.0.0", "List the followers of the leader")
command("CLUSTER SLOTS", "3.0.0", "List the slots and their nodes")

# The subcommands about nodes, with their number of words.
_OF_NODES: Final = {b"SLOTS": 2, b"SHARDS": 2, b"NODES": 2, b"REPLICAS": 3, b"SLAVES": 3}
_NO_SLOT: Final = ErrorReply("ERR Invalid slot")
_NO_SLOT_OR_COUNT: Final = ErrorReply("ERR Invalid slot or number of keys")
_NO_MASTER: Final = ErrorReply("ERR The specified node is not a master")


class ClusterCommands:
    """Answers CLUSTER."""

    def __init__(self, leadership: Leadership) -> None:
        self._leadership = leadership

    def serve(
        self, _node: Member, connection: ClientConnection, request: Request, slot: OrderSlot
    ) -> None:
        """CLUSTER subcommand [argument]: answer, now or when a leader is known."""
        subcommand = request[1].upper()
        if _OF_NODES.get(subcommand) != len(request):
            slot.answer(self._at_once(subcommand, request))
            return
        connection.persona = Persona.CLUSTER

        def tell(nodes: list[Seen]) -> None:
            has_leader = any(node.leads for node in nodes)
            shards = self._shards(nodes)
            slot.answer(self._described(request, shards) if has_leader else errors.NO_LEADER)

        self._leadership.await_leader(connection.local, tell)

    def _shards(self, own: list[Seen]) -> list[Shard]:
        """All groups in the order of their slots; `own` are the nodes of this one."""
        shards = [Shard(self._leadership.own_slots(), own), *self._leadership.other_shards()]
        return sorted(
            [shard for shard in shards if shard.nodes], key=lambda shard: shard.slots.start
        )

    def _described(self, request: Request, shards: list[Shard]) -> Reply:
        match request[1].upper(), request[2:]:
            case b"NODES", _:
                lines = [line for shard in shards for line in self._nodes(shard)]
                return Verbatim(b"".join([line + b"\n" for line in lines]))
            case b"SLOTS", _:
                return tuple([_slots(shard) for shard in shards if shard.slots])
            case b"SHARDS", _:
                return tuple([_shard(shard) for shard in shards])
            case _, (node_id,):
                for shard in shards:
                    ids = [id_of(node.node_id) for node in shard.nodes]
                    if node_id.lower() in ids:
                        is_master = node_id.lower() == ids[0]
                        return tuple(self._nodes(shard)[1:]) if is_master else _NO_MASTER
                return ErrorReply(f"ERR Unknown node {node_id.decode('utf-8', 'surrogateescape')}")
        raise AssertionError("its length was compared")

    def _at_once(self, subcommand: bytes, request: Request) -> Reply:
        match subcommand, request[2:]:
            case b"MYID", ():
                return id_of(self._leadership.status.node_id)
            case b"MYSHARDID", ():
                consensus = self._leadership.status.consensus
                return b"%040x" % (0 if consensus is None else consensus.identity.cluster_id)
            case b"INFO", ():
                return self._info()
            case b"KEYSLOT", (key,):
                return slot_of(key)
            case b"COUNTKEYSINSLOT", (text,):
                slot = parse_integer(text)
                is_one = slot is not None and 0 <= slot < SLOT_COUNT
                return len(self._keys_of(slot)) if is_one else _NO_SLOT
            case b"GETKEYSINSLOT", (text, count_text):
                slot, count = parse_integer(text), parse_integer(count_text)
                if slot is None or count is None or not 0 <= slot < SLOT_COUNT or count < 0:
                    return _NO_SLOT_OR_COUNT
                return tuple(self._keys_of(slot)[:count])
        return help_or_error(request)

    def _keys_of(self, slot: int | None) -> list[bytes]:
        """From this node's own keys, as in Redis."""
        store = self._leadership.status.store
        keys = () if store is None else store.read((b"KEYS", b"*"), store.stamp_ms)
        assert isinstance(keys, tuple), "KEYS answers with keys"
        return [key for key in keys if isinstance(key, bytes) and slot_of(key) == slot]

    def _info(self) -> Reply:
        raft, others = self._leadership.status.raft, self._leadership.other_shards()
        own_count = len(self._leadership.own_slots())
        assigned = own_count + sum([len(shard.slots) for shard in others])
        failed = own_count if self._leadership.address is None else 0
        members = len(raft.configuration.members) if raft is not None else 1
        fields = {
            "cluster_enabled": 1,
            "cluster_state": "ok" if assigned - failed == SLOT_COUNT else "fail",
            "cluster_slots_assigned": assigned,
            "cluster_slots_ok": assigned - failed,
            "cluster_slots_pfail": 0,
            "cluster_slots_fail": failed,
            "cluster_known_nodes": members + sum([len(shard.nodes) for shard in others]),
            "cluster_size": 1 + len(others),
            "cluster_current_epoch": raft.current_term if raft is not None else 0,
            "cluster_my_epoch": raft.current_term if raft is not None else 0,
        }
        return Verbatim("".join([f"{key}:{value}\r\n" for key, value in fields.items()]).encode())

    def _nodes(self, shard: Shard) -> list[bytes]:
        """A line for each node."""
        raft, slots = self._leadership.status.raft, shard.slots
        term = raft.current_term if raft is not None else 0
        lines: list[bytes] = []
        for node in shard.nodes:
            flags = ["myself"] if node.is_here else []
            flags += ["master" if node.leads else "slave"] + ([] if node.is_up else ["fail"])
            words = [
                id_of(node.node_id).decode(),
                f"{node.address.host}:{node.address.port}@0",  # IPv6 without brackets, as in Redis
                ",".join(flags),
                "-" if node.leads else id_of(shard.nodes[0].node_id).decode(),
                f"0 0 {term}",
                "connected" if node.is_up else "disconnected",
                *([f"{slots[0]}-{slots[-1]}"] if node.leads and slots else []),
            ]
            lines.append(" ".join(words).encode())
        return lines


def _slots(shard: Shard) -> Reply:
    found = tuple(
        (node.address.host.encode(), node.address.port, id_of(node.node_id), ())
        for node in shard.nodes
        if node.is_up
    )
    return (shard.slots[0], shard.slots[-1], *found)


def _shard(shard: Shard) -> Reply:
    described = tuple(
        MapReply.of(
            {
                b"id": id_of(node.node_id),
                b"port": node.address.port,
                b"ip": node.address.host.encode(),
                b"endpoint": node.address.host.encode(),
                b"role": b"master" if node.leads else b"replica",
                b"replication-offset": node.last_index,
                b"health": b"online" if node.is_up else b"fail",
            }
        )
        for node in shard.nodes
    )
    slots = (shard.slots[0], shard.slots[-1]) if shard.slots else ()
    return MapReply.of({b"slots": slots, b"nodes": described})
