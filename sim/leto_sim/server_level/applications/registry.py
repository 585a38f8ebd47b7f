"""Which applications a scenario has, and how they are judged when all is over."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.resp import Reply
from leto.server import WriteMode
from leto_sim.server_level.applications.acl_revocation import GuestRequests, Owner
from leto_sim.server_level.applications.acl_rules import RestrictedUserFuzzer
from leto_sim.server_level.applications.blocking_workers import WorkerRound, World, jobs_in
from leto_sim.server_level.applications.command_fuzzer import BURST_SIZE, CommandFuzzer
from leto_sim.server_level.applications.consumers import ConsumerRequests, DeliveryChecker
from leto_sim.server_level.applications.expiry import ExpiringKeys, ExpiryRequests
from leto_sim.server_level.applications.list_append import ListAppendHistory, ListRequests
from leto_sim.server_level.applications.transcript_replay import (
    FLUSHABLE_DATABASE,
    TranscriptReplay,
    TranscriptRequests,
)
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.redis_client import ClientBehaviour, RequestSource
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND

# These clients never hurry: each waits for the answers to its pipeline.
_BASE_BEHAVIOUR: Final = ClientBehaviour(
    think_us=40 * MS, hurry_chance=0.0, leave_chance=0.1, abandon_chance=0.01, follows=False
)
_FAST_BEHAVIOUR: Final = attrs.evolve(_BASE_BEHAVIOUR, think_us=8 * MS, retry_us=20 * MS)
_FASTEST_BEHAVIOUR: Final = attrs.evolve(
    _BASE_BEHAVIOUR, think_us=4 * MS, idle_us=30 * MS, retry_us=20 * MS
)
_DATABASES: Final = (b"0", b"1", b"9")  # of conversations, which are had at the same time
_TRANSCRIPTS_PER_SEED: Final = 45  # the next seed begins this many conversations later
_FAULT_PHASE_TRANSCRIPTS: Final = 15  # the conversations after the storm begin this many later
_FINAL_DATABASES: Final = (b"2", b"3", FLUSHABLE_DATABASE)
_THOROUGH_SEED_INTERVAL: Final = (
    4  # one seed of so many goes on for long after the storm, which takes time
)
_FINAL_TRANSCRIPTS: Final = {True: 6, False: 2}  # in each of them
_SINGLE_NODE_TRANSCRIPTS: Final = (
    45  # in their place, with a single node, where they take less time
)
_WORKER_ROUNDS: Final = {True: 12, False: 3}  # of workers, at the same time
_STALL_US: Final = 10 * SECOND  # while faults strike; a larger error of time is corrected at once
_EXPIRY_READ_SHARE: Final = 0.9
_SLOW_BEHAVIOUR: Final = attrs.evolve(_BASE_BEHAVIOUR, think_us=SECOND // 5)
_CONSUMER_BEHAVIOUR: Final = attrs.evolve(
    _BASE_BEHAVIOUR, patience_us=3 * SECOND, abandon_chance=0.05
)


class Applications:
    def __init__(self, cluster: ServerCluster) -> None:
        self._cluster = cluster
        self._workload = cluster.scenario.workload
        clocks = cluster.latest_time_ms, lambda: cluster.scheduler.now // MS
        self._deliveries = DeliveryChecker(
            clocks, lambda: cluster.reply_checker.has_forced_recovery
        )
        self._lists = ListAppendHistory()
        self._expiring_keys = ExpiringKeys(
            lambda: cluster.scheduler.now, lambda: cluster.checker_set.elections
        )
        self._expiring_keys.may_be_lost = lambda: cluster.reply_checker.has_forced_recovery
        self._expiring_keys.stall_us = _STALL_US
        self._replays = self._create_replays(_DATABASES, 0)
        self._restricted_clients: list[RestrictedUserFuzzer] = []
        self._worker_rounds: list[WorkerRound] = []
        self._worker_round_count = 0
        self._delivered_jobs: dict[bytes, None] = {}  # jobs that nodes have told clients of
        self._is_thorough = (
            cluster.scenario.seed % _THOROUGH_SEED_INTERVAL == _THOROUGH_SEED_INTERVAL - 1
        )

    def _create_replays(self, databases: Sequence[bytes], first: int) -> list[TranscriptReplay]:
        """One in each database, from this place on among the seed's conversations."""
        cluster = self._cluster

        def everywhere_ms() -> int:
            """What has expired by then is gone, though a node has not heard yet of clocks that went back."""
            return min(cluster.log_times_ms(), default=0)

        return [
            TranscriptReplay(
                cluster.scenario.seed * _TRANSCRIPTS_PER_SEED + first + at,
                len(databases),
                database,
                cluster.reply_checker,
                everywhere_ms,
            )
            for at, database in enumerate(databases)
        ]

    def create_clients(self) -> Iterator[tuple[str, RequestSource, ClientBehaviour]]:
        """Each client's name, what it asks for, and how it behaves."""
        workload, cluster = self._workload, self._cluster
        owner, expiries = (
            Owner(cluster.node_at),
            workload.expiries * cluster.scenario.has_accurate_time,
        )
        kinds: Sequence[
            tuple[str, int, ClientBehaviour, Callable[[str, Random], RequestSource]]
        ] = (
            ("a", workload.anything, _BASE_BEHAVIOUR, lambda _, rng: CommandFuzzer(cluster, rng)),
            (
                "o",
                workload.operators,
                _SLOW_BEHAVIOUR,
                lambda _, rng: CommandFuzzer(cluster, rng, is_admin=True),
            ),
            ("w", min(1, workload.guests), _FAST_BEHAVIOUR, lambda _name, _rng: owner),
            ("g", workload.guests, _FAST_BEHAVIOUR, lambda _, rng: GuestRequests(owner, rng)),
            (
                "e",
                expiries,
                _BASE_BEHAVIOUR,
                lambda _, rng: ExpiryRequests(self._expiring_keys, rng),
            ),
            (
                "q",
                workload.queues,
                _CONSUMER_BEHAVIOUR,
                partial(ConsumerRequests, self._deliveries),
            ),
            ("l", workload.lists, _BASE_BEHAVIOUR, partial(ListRequests, self._lists)),
            ("b", workload.ruled, _FAST_BEHAVIOUR, self._new_restricted_client),
            ("x", workload.recorded, _FASTEST_BEHAVIOUR, self._new_transcript_client),
        )
        for letter, count, manners, start_client in kinds:
            for name in [f"{letter}{number + 1}" for number in range(count)]:
                yield (
                    name,
                    start_client(name, self._rng_of(name)),
                    self._with_redirect_policy(manners),
                )

    def _rng_of(self, name: str) -> Random:
        return stream(self._cluster.scenario.seed, "errands", name)

    def _with_redirect_policy(self, manners: ClientBehaviour) -> ClientBehaviour:
        return attrs.evolve(manners, follows=self._cluster.scenario.writes is not WriteMode.FORWARD)

    def _new_restricted_client(self, _name: str, rng: Random) -> RestrictedUserFuzzer:
        self._restricted_clients.append(RestrictedUserFuzzer(self._cluster, rng))
        return self._restricted_clients[-1]

    def _new_transcript_client(self, name: str, rng: Random) -> TranscriptRequests:
        conversation = self._replays[int(name[1:]) % len(self._replays)]
        return TranscriptRequests(name, conversation, rng)

    @property
    def steps_done(self) -> int:
        """Steps of conversations."""
        return sum(conversation.steps_done for conversation in self._replays)

    def start_worker_round(self, world: World, nodes: Sequence[str]) -> WorkerRound:
        """Workers wait for jobs from now on, whatever happens to the nodes."""
        answered = self._delivered_jobs
        self._cluster.on_reply = lambda reply: answered.update(dict.fromkeys(jobs_in(reply)))
        rng = stream(self._cluster.scenario.seed, "shifts", self._worker_round_count)
        self._worker_rounds.append(WorkerRound(world, self._worker_round_count, rng, nodes))
        self._worker_round_count += 1
        return self._worker_rounds[-1]

    def finish_worker_rounds(self, world: World) -> None:
        world.run_briefly()
        for shift in self._worker_rounds:
            shift.end()
        world.run_until(
            lambda: all(shift.has_ended for shift in self._worker_rounds),
            "a listener is not answered",
        )
        for shift in self._worker_rounds:  # before a write can wake their workers
            shift.check(self._delivered_jobs.__contains__)
        while self._worker_rounds:
            self._worker_rounds.pop().check(self._delivered_jobs.__contains__, deletes=True)

    def run_final_checks(self, world: World) -> None:
        """To be called when all clients have left; where a quorum was given up, much may be lost."""
        cluster, workload = self._cluster, self._workload
        if cluster.reply_checker.has_forced_recovery:
            return
        if workload.anything and cluster.scenario.has_accurate_time:
            self._check_expiry_across_transfers(world)
        for ruled in self._restricted_clients:  # the storm may have been too short to make its user
            ruled.is_over = False
            cluster.run_client(
                "bob", cluster.addresses, ruled, self._with_redirect_policy(_FAST_BEHAVIOUR)
            )
            world.run_until(ruled.is_set_up, "a user is not made")
            ruled.is_over = True
        # Where memory is full, requests take other ways through a node.
        world.execute((b"CONFIG", b"SET", b"maxmemory", b"%d" % (cluster.scenario.seed % 2)))
        for name in world.node_names if workload.anything else ():
            asking = CommandFuzzer(cluster, self._rng_of(f"any-{name}"), burst_size=BURST_SIZE)
            world.start_client(f"any-{name}", name, asking)
        for ruled in self._restricted_clients:
            ruled.connect_to_each_node(world)
        world.run_briefly()
        world.execute((b"CONFIG", b"SET", b"maxmemory", b"0"))
        self._check_timeout_despite_wakeups(world)
        for _ in range(_WORKER_ROUNDS[self._is_thorough] if workload.queues else 0):
            self.start_worker_round(world, world.node_names).schedule_jobs()
        self._replay_transcripts(world)
        self.finish_worker_rounds(world)
        for ruled in self._restricted_clients:
            ruled.check(world)
        self._lists.check()

    def _check_timeout_despite_wakeups(self, world: World) -> None:
        """Entries wake a reader that waits for later ones. Its timeout must end nevertheless."""
        told = list[Reply]()
        wait = (b"XREAD", b"BLOCK", b"750", b"STREAMS", b"busy", b"%d" % 2**60)
        world.command(wait, self._rng_of("reader").choice(world.node_names), told.append)
        while not told:
            world.execute((b"XADD", b"busy", b"*", b"field", b"value"))
            world.run_briefly()

    def _check_expiry_across_transfers(self, world: World) -> None:
        """Keys expire while hardly any write lets the log's time pass, and leaders change."""
        self._expiring_keys.stall_us = 0
        client = ExpiryRequests(
            self._expiring_keys, self._rng_of("expiry"), reads=_EXPIRY_READ_SHARE
        )
        for name in world.node_names:
            world.start_client(f"expiry-{name}", name, client)
        for after_ms in (100, 200, 300):
            world.scheduler.after(after_ms * MS, world.nemesis.transfer_leadership)
        world.run_briefly()
        world.run_briefly()  # with one leader
        client.is_over = True

    def _replay_transcripts(self, world: World) -> None:
        """Many conversations, since nothing disturbs the nodes."""
        cluster = self._cluster
        if not self._workload.recorded:
            return
        is_alone = len(world.node_names) == 1
        at_last = _SINGLE_NODE_TRANSCRIPTS if is_alone else _FINAL_TRANSCRIPTS[self._is_thorough]
        conversations = self._create_replays(_FINAL_DATABASES, _FAULT_PHASE_TRANSCRIPTS)
        clients: list[TranscriptRequests] = []
        for at, conversation in enumerate(conversations):
            name = f"y{at}"
            clients.append(
                TranscriptRequests(name, conversation, self._rng_of(name), is_hurried=True)
            )
            cluster.run_client(
                name, cluster.addresses, clients[-1], self._with_redirect_policy(_FASTEST_BEHAVIOUR)
            )
        world.run_until(
            lambda: all(
                one.started_count > at_last or one.may_have_lost_data for one in conversations
            ),
            "conversations do not end",
        )
        for client in clients:
            client.is_over = True
