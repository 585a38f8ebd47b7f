"""SENTINEL: every node answers as a Sentinel that watches the cluster's leader.

Responsible for the texts. Clients of Sentinel ask for the master by a name that they were given, and this node accepts any
name. But some clients, such as redis-py, look for their name in the answer to MASTERS: for these the operator sets
the name. While there is no leader, answers that need one wait for a moment; then clients ask the next node.
"""

from typing import Final

from leto.kv import Command, CommandGroup, Kind, subcommand_for
from leto.resp import NULL_ARRAY, ErrorReply, MapReply, Reply, Request, Simple
from leto.server.admin.topology import Topology, TopologyNode, format_node_id
from leto.server.clients.client_modes import ClientMode
from leto.server.clients.connections import ClientConnection
from leto.server.log.member import LocalMember
from leto.server.log.pending import PendingAdminReply

command = CommandGroup("cluster", kind=Kind.SERVER)
command(
    "SENTINEL",
    "loading stale no_multi; 2.8.4",
    "Describe the leader as Sentinel does",
    differs="Supports CKQUORUM, GET-MASTER-ADDR-BY-NAME, MASTER, MASTERS, MYID, REPLICAS (SLAVES), SENTINELS and HELP. Every node answers, and accepts any name for the master.",
)
command("SENTINEL CKQUORUM master-name", "2.8.4", "Tell if enough nodes are up to elect a leader")
command("SENTINEL GET-MASTER-ADDR-BY-NAME master-name", "2.8.4", "Return the address of the leader")
command("SENTINEL MASTER master-name", "2.8.4", "Describe the leader")
command("SENTINEL MASTERS", "2.8.4", "List the masters")
command("SENTINEL MYID", "6.2.0", "Return the id of this node")
command("SENTINEL REPLICAS master-name", "5.0.0", "List the followers")
command("SENTINEL SENTINELS master-name", "2.8.4", "List the other nodes")
command("SENTINEL SLAVES master-name", "2.8.0", "List the followers")  # as most clients ask

LEADER_WAIT_MAX_US: Final = 1_000_000

_NO_SUCH_MASTER: Final = ErrorReply("ERR No such master with that name")  # that lives


class SentinelCommands:
    """Answers SENTINEL."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology

    def serve(
        self,
        _node: LocalMember,
        connection: ClientConnection,
        request: Request,
        slot: PendingAdminReply,
    ) -> None:
        """SENTINEL subcommand [name]: answer, now or when a leader is known."""
        asked, words = subcommand_for(request), request[2:]
        if not isinstance(asked, Command):
            slot.reply(asked)
        elif asked.name == "sentinel|myid":
            slot.reply(format_node_id(self._topology.status.node_id))
        else:
            connection.client_mode = ClientMode.SENTINEL
            for name in words:
                self._topology.remember_master_name(name)

            def tell(nodes: list[TopologyNode]) -> None:
                slot.reply(self._subcommand_reply(asked.name, words[0] if words else b"", nodes))

            self._topology.await_leader(connection.local_address, tell, LEADER_WAIT_MAX_US)

    def _subcommand_reply(self, subcommand: str, name: bytes, nodes: list[TopologyNode]) -> Reply:
        leader = next((node for node in nodes if node.is_leader), None)
        match subcommand:
            case "sentinel|masters":
                if leader is None:
                    return ()
                return tuple(
                    [
                        self._describe_master(one, leader, nodes)
                        for one in self._topology.master_names
                    ]
                )
            case "sentinel|master":
                return (
                    _NO_SUCH_MASTER
                    if leader is None
                    else self._describe_master(name, leader, nodes)
                )
            case "sentinel|get-master-addr-by-name":
                if leader is None:
                    return NULL_ARRAY
                return leader.address.host.encode(), b"%d" % leader.address.port
            case "sentinel|sentinels":
                others = [node for node in nodes if not node.is_self]
                return tuple([_describe_node(node, "sentinel") for node in others])
            case "sentinel|ckquorum":
                return self._ckquorum_reply(nodes)
        followers = [node for node in nodes if not node.is_leader]
        return tuple([_describe_node(node, "slave", leader) for node in followers])

    def _describe_master(
        self, name: bytes, leader: TopologyNode, nodes: list[TopologyNode]
    ) -> Reply:
        others = len(nodes) - 1
        extra = {
            "num-slaves": others,
            "num-other-sentinels": others,
            "quorum": len(nodes) // 2 + 1,
        }
        return _describe_node(leader, "master", name=name, extra=extra)

    def _ckquorum_reply(self, nodes: list[TopologyNode]) -> Reply:
        up = sum([node.is_up for node in nodes])
        if up > len(nodes) // 2:
            return Simple(
                f"OK {up} usable Sentinels. Quorum and failover authorization can be reached"
            )
        return ErrorReply(f"NOQUORUM {up} usable Sentinels. Not enough to elect a leader")


def _describe_node(
    node: TopologyNode,
    kind: str,
    master: TopologyNode | None = None,
    *,
    name: bytes = b"",
    extra: dict[str, int] | None = None,
) -> MapReply:
    """A node in Sentinel's words; all values are texts there."""
    fields = {
        "ip": node.address.host,
        "port": str(node.address.port),
        "runid": format_node_id(node.node_id).decode(),
        "flags": kind if node.is_up else f"{kind},s_down,disconnected",
        **{key: str(value) for key, value in (extra or {}).items()},
    }
    if kind == "slave":
        fields["master-host"] = master.address.host if master is not None else "?"
        fields["master-port"] = str(master.address.port) if master is not None else "0"
        fields["master-link-status"] = "ok" if master is not None and node.is_up else "err"
    told = {key.encode(): value.encode() for key, value in fields.items()}
    return MapReply.of({b"name": name or str(node.address).encode(), **told})
