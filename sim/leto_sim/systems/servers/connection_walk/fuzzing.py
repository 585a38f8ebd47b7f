"""The last phase of the connection walk, in which the model no longer predicts the replies.

Several clients use the same feature at once, including those features that end connections or
reject requests. Meanwhile disks stall, servers stop, and processes come near their memory limit.
The general rules judge that: no server fails, its invariants hold, all nodes compute the same
replies for an entry, and they end with the same data.
"""

from random import Random
from typing import Final

import attrs

from leto.resp import Reply, encode_request
from leto.server.world import ProcessUsage
from leto_sim import faults
from leto_sim.systems.servers.clients.feature_fuzzer import FEATURES
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.connection_walk.commands import PASSWORD
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.model.connection import RawConnection
from leto_sim.workloads.redis_grammar import RequestGenerator, parse_syntax
from leto_sim.world.time import MS

_CLIENT_COUNT: Final = 3
_ROUND_COUNT: Final = 2  # how often each line of a feature is sent
_DELAYS_US: Final = (0, 0, MS, 4 * MS)
_STALL_US: Final = 20 * MS
_OUTAGE_US: Final = 100 * MS
_PROCESS_BYTES_MAX: Final = 128 << 20
_RESIDENT_PERCENTS: Final = (30, 65, 87, 93, 93, 99)
_JOB_COUNT: Final = 8
_MEASUREMENT_COUNT: Final = 6
_LONG_PATTERN: Final = "~" + "x" * 5_000
# In the notation of `feature_fuzzer`. These would disturb the clients that a model follows.
_DISRUPTIVE_FEATURES: Final = {
    "limits of users": (
        "ACL SETUSER user reset ~a ~b ~c ~d ~e ~f ~g ; ACL SETUSER user ~h ~i ~j ~k ~l ~m ~n",
        f"ACL SETUSER user ( {_LONG_PATTERN} | {'on ' * 20})",
        "ACL SETUSER eve on nopass +raft +@pubsub ; AUTH eve x ; RAFT OVERRIDE CONFIG SET hz 5",
        "MULTI ; CONFIG GET pattern ; COMMAND LIST FILTERBY PATTERN pattern ; EXEC",
    ),
    "messages": (
        "HELLO 3 ; ( SUBSCRIBE | UNSUBSCRIBE ) channel",
        "HELLO 3 ; SUBSCRIBE channel ; SUBSCRIBE",
        "HELLO 3 ; PUBLISH channel value ; SUBSCRIBE channel",
        "HELLO 3 ; SUBSCRIBE channel ; PUBLISH channel value",
        *["PUBLISH channel value"] * 3,
    ),
    "redirected invalidations": (
        "HELLO ( 2 | 3 ) ; CLIENT TRACKING ON REDIRECT client ; GET string1",
        "HELLO ( 2 | 3 ) ; CLIENT TRACKING ON REDIRECT client BCAST ; CLIENT KILL ID client ; INCR n",
        "CLIENT TRACKING ON ; SET string1 value ; GET string1 ; CLIENT TRACKING OFF",
        "CLIENT TRACKING ON REDIRECT client REDIRECT client",
    ),
    "transactions": (
        "( MULTI | EXEC | WATCH key )",
        "MULTI ; WATCH key ; EXEC ; EXEC",
        "AUTH eve x ; MULTI ; GET string ; PING",
        "ACL SETUSER eve reset on nopass allkeys +@all ( -get | ) ; EXEC",
    ),
    "eviction": (
        "CONFIG SET maxmemory-policy ( allkeys-lru | allkeys-lfu ) maxmemory ( 0 | 1mb )",
        "CLIENT NO-TOUCH ( ON | OFF ) ; GET string ; EXISTS key ; TOUCH key",
        "RAFT COMPARE",
    ),
    "memory of clients": (
        "CONFIG SET maxmemory-clients ( 1kb | 4kb | 20kb )",
        f"WATCH {' '.join(f'key{number}' for number in range(60))}",
        f"MULTI ; MGET {'key ' * 100}; MGET {'key ' * 100}; EXEC",
        f"CLIENT TRACKING ON BCAST {' '.join(f'PREFIX {number}:' for number in range(60))}",
        f"CLIENT TRACKING ON ; MGET {' '.join(f'key{number}' for number in range(20))}",
    ),
    "a prefix that only old logs may have": (
        "FORWARDED ticket ( SET string value | GET string | NOSUCH | BLPOP list 0.01 )",
        "MULTI ; FORWARDED ticket SET string value ; FORWARDED ticket EXEC",
    ),
    "waiting clients": (
        "XGROUP CREATE stream1 g1 $ MKSTREAM ; XREADGROUP GROUP g1 ann BLOCK 50 STREAMS stream1 >",
        "BLPOP list1 0.05 ; BLPOP list1 0.05",
        "( BLPOP list1 0.05 | XREAD BLOCK 50 STREAMS stream1 $ )",
        "WATCH list1 ; LLEN list1",
        "RPUSH list1 value",
        "INFO clients",
        "SADD set1 a b c d e f g h i j ; FLUSHALL ASYNC ; SADD set1 a ; FLUSHALL ASYNC",
    ),
}


class FuzzingPhase:
    """The clients and the faults of the last phase."""

    def __init__(self, system: KeyValueSystem, rng: Random) -> None:
        self._system, self._cluster, self._rng = system, system.cluster, rng
        self._generator = RequestGenerator(rng, self._cluster.latest_time_ms, (b"",))
        self._connections: list[RawConnection] = []

    def run(self) -> None:
        """Use the features in a random order. Then go through the longer situations."""
        rng = self._rng
        features = [*rng.sample([*FEATURES.values()], 3), *_DISRUPTIVE_FEATURES.values()]
        for lines in rng.sample(features, len(features)):
            self._reconnect()
            for line in rng.sample(
                lines, len(lines) * _ROUND_COUNT, counts=[_ROUND_COUNT] * len(lines)
            ):
                self._send(rng.choice(self._connections), line)
                self._disturb()
            self._system.run_for(_STALL_US // 2)
        self._reconnect()
        self._send_during_restore()
        self._reconnect()
        self._stop_paused_server()
        self._exhaust_memory()
        self._compete_for_jobs()
        self._interrupt_requests()
        for connection in self._connections:
            connection.close()

    def _reconnect(self) -> None:
        """Replace the connections. Mostly they all go to one server."""
        for connection in self._connections:
            connection.close(abort=bool(self._rng.randrange(2)))
        machines = self._cluster.machines
        favourite = self._rng.choice(machines)
        self._connections = [
            self._connect(self._rng.choice((favourite, favourite, self._rng.choice(machines))))
            for _ in range(_CLIENT_COUNT - 1)
        ]
        self._connections.append(self._connect(favourite))
        self._send(self._connections[-1], "CONFIG SET maxmemory-clients 0 ; CLIENT ID")
        self._system.run_for(_STALL_US // 2)

    def _connect(self, machine: ServerMachine) -> RawConnection:
        values = self._generator.values_from_replies

        def keep_value(reply: Reply) -> None:
            """Take a first number for the reply to CLIENT ID, and a binary string for a dump."""
            if isinstance(reply, int) and not numbers:
                numbers.append(reply)
                values["client"] = b"%d" % reply
            elif isinstance(reply, bytes) and not reply.isascii():
                values["dump"] = reply

        numbers: list[int] = []
        connection = RawConnection(self._cluster, machine, keep_value)
        connection.write(encode_request((b"AUTH", b"default", PASSWORD)))
        return connection

    def _send(self, connection: RawConnection, line: str) -> None:
        requests = [self._generator.draw_request(parse_syntax(text)) for text in line.split(" ; ")]
        self._cluster.log_event(f"to {connection.machine.name}: {requests!r:.200}")
        if connection.is_open:
            connection.write(b"".join(map(encode_request, requests)))

    def _disturb(self) -> None:
        """Perhaps stall a disk, and let some time pass."""
        if not self._rng.randrange(6):
            victim = self._system.node_names.index(self._rng.choice(self._connections).machine.name)
            self._system.nemesis.log_and_inject(faults.StallDisk(victim, _STALL_US))
        self._system.run_for(self._rng.choice(_DELAYS_US))

    def _send_during_restore(self) -> None:
        """Let a follower miss a snapshot, and send it requests while it restores that."""
        system, machines = self._system, self._cluster.machines
        system.settle()
        leader, followers = system.leaders()[0], [each for each in machines if not each.is_leader]
        if len(followers) <= 1:
            return  # the others would be no quorum
        index = machines.index(follower := self._rng.choice(followers))
        self._connections += [self._connect(follower) for _ in range(_CLIENT_COUNT)]
        system.nemesis.log_and_inject(faults.Isolate(index, faults.Direction.BOTH, _OUTAGE_US))
        system.nemesis.log_and_inject(faults.ResetConnections(index))
        self._connections.insert(0, self._connect(leader))
        self._send(self._connections[0], "RPUSH list1 value ; SNAPSHOT ; RAFT COMPARE")
        status = follower.process_and_incarnation[1].server.status
        until = system.scheduler.now + 4 * _OUTAGE_US
        while not status.is_loading and system.scheduler.now < until:
            system.scheduler.step()
        system.nemesis.log_and_inject(faults.StallDisk(index, _STALL_US))
        for connection in self._connections[-_CLIENT_COUNT:]:
            self._send(connection, self._rng.choice(_DISRUPTIVE_FEATURES["waiting clients"]))
        system.run_for(self._rng.choice((3 * _STALL_US, 3 * _OUTAGE_US)))

    def _compete_for_jobs(self) -> None:
        """Let a worker at each node pop from one list, which is mostly too short for all."""
        self._reconnect()
        producer = self._connections[-1]
        self._send(producer, "CONFIG SET maxmemory 0")
        workers = [self._connect(machine) for machine in self._cluster.machines]
        self._connections += workers
        for worker in workers:
            self._send(worker, " ; ".join(["BLPOP jobs 1"] * _JOB_COUNT))
        for _ in range(_JOB_COUNT):
            self._system.run_for(self._rng.randrange(_STALL_US))
            self._send(producer, f"RPUSH jobs {'value ' * self._rng.choice((1, 1, 1, 20))}")

    def _interrupt_requests(self) -> None:
        """Take away a user's rights, or fill a disk, between the parts of a client's work."""
        self._reconnect()
        client, *_, administrator = self._connections
        victim = self._system.node_names.index(client.machine.name)
        for _ in range(_ROUND_COUNT):
            self._send(administrator, "ACL SETUSER zoe reset on nopass +@all allkeys &c1")
            self._system.run_for(_STALL_US)
            self._send(client, "AUTH zoe x ; MULTI ; GET string ; SET string value")
            self._system.run_for(_STALL_US // 2)
            if self._rng.randrange(2):
                self._send(administrator, "ACL SETUSER zoe ( -get | -set | resetkeys )")
            else:
                self._system.nemesis.log_and_inject(faults.FillDisk(victim, _OUTAGE_US))
            self._system.run_for(_STALL_US)
            self._send(client, "EXEC ; XREAD BLOCK 10 STREAMS stream1 0")
            self._send(client, "HELLO 3 ; SUBSCRIBE c1 ; SUBSCRIBE channel")
            self._system.run_for(_STALL_US)

    def _stop_paused_server(self) -> None:
        """Stop a server gracefully while CLIENT PAUSE holds back its clients' requests."""
        self._send(self._connections[-1], "CLIENT PAUSE 300 ( WRITE | ALL )")
        self._system.run_for(_STALL_US)
        for connection in self._connections:
            self._send(connection, "( SUBSCRIBE channel | PING ) ; SET string value")
        self._system.run_for(_STALL_US)
        victim = self._system.node_names.index(self._connections[-1].machine.name)
        self._system.nemesis.log_and_inject(faults.StopServer(victim, 1))
        self._system.run_for(_STALL_US)

    def _exhaust_memory(self) -> None:
        """Restart the servers with `maxmemory auto`, and let their resident sizes vary."""
        rng, cluster = self._rng, self._cluster
        usage = ProcessUsage(
            process_id=1,
            resident_bytes=_PROCESS_BYTES_MAX // 4,
            user_us=0,
            system_us=0,
            memory_max_bytes=_PROCESS_BYTES_MAX,
        )
        usages = dict.fromkeys(self._system.node_names, usage)
        for machine in cluster.machines:
            machine.measure_usage = lambda name=machine.name: usages[name]
            cluster.kill(machine)
            cluster.start(machine)
        self._system.settle()
        cluster.measure_disks()  # that makes the servers measure their memory too
        self._reconnect()
        policy = "( noeviction | noeviction | allkeys-lru )"
        self._send(self._connections[0], f"CONFIG SET maxmemory auto maxmemory-policy {policy}")
        for _ in range(_MEASUREMENT_COUNT):
            self._system.run_for(_STALL_US)
            cluster.measure_disks()
            resident_bytes = _PROCESS_BYTES_MAX * rng.choice(_RESIDENT_PERCENTS) // 100
            usages[rng.choice([*usages])] = attrs.evolve(usage, resident_bytes=resident_bytes)
            self._send(rng.choice(self._connections), "SET string value ; INFO health")
        usages[rng.choice([*usages])] = attrs.evolve(usage, memory_max_bytes=0)  # it is lifted
        cluster.measure_disks()
