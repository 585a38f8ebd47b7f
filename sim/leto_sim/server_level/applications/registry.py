"""The creation of a run's applications, and their final checks. An application is a group of
simulated Redis clients that checks one feature, such as expiry, ACLs or queues. A transcript is a
session recorded from redis-server, and `World` is the interface to the run.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.resp import Reply
from leto.server import WriteMode
from leto_sim.server_level.applications.acl_revocation import GuestClient, Owner
from leto_sim.server_level.applications.acl_rules import RestrictedUserFuzzer
from leto_sim.server_level.applications.blocking_workers import WorkerRound, jobs_in
from leto_sim.server_level.applications.command_fuzzer import BURST_SIZE, CommandFuzzer
from leto_sim.server_level.applications.consumers import ConsumerClient, DeliveryChecker
from leto_sim.server_level.applications.expiry import ExpiringKeys, ExpiryClient
from leto_sim.server_level.applications.list_append import ListAppendClient, ListAppendHistory
from leto_sim.server_level.applications.transcript_replay import (
    FLUSHABLE_DATABASE,
    TranscriptClient,
    TranscriptReplay,
)
from leto_sim.server_level.applications.world import World
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.redis_client import ClientBehaviour, RequestSource
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND

# These clients wait for all replies to a pipeline before they send the next one.
_BASE_BEHAVIOUR: Final = ClientBehaviour(
    think_us=40 * MS, hurry_chance=0.0, leave_chance=0.1, abandon_chance=0.01, follows=False
)
_FAST_BEHAVIOUR: Final = attrs.evolve(_BASE_BEHAVIOUR, think_us=8 * MS, retry_us=20 * MS)
_FASTEST_BEHAVIOUR: Final = attrs.evolve(
    _BASE_BEHAVIOUR, think_us=4 * MS, idle_us=30 * MS, retry_us=20 * MS
)
_DATABASES: Final = (b"0", b"1", b"9")  # one concurrent transcript replay in each
_TRANSCRIPTS_PER_SEED: Final = 45  # the offset between the first transcripts of consecutive seeds
_FAULT_PHASE_TRANSCRIPTS: Final = 15  # the offset of the transcripts after the fault phase
_FINAL_DATABASES: Final = (b"2", b"3", FLUSHABLE_DATABASE)
_THOROUGH_SEED_INTERVAL: Final = 4  # one seed in this many runs the longer final checks
# Per database, keyed by whether the run is thorough.
_FINAL_TRANSCRIPTS: Final = {True: 6, False: 2}
_SINGLE_NODE_TRANSCRIPTS: Final = 45  # used instead with a single node, where they are faster
_WORKER_ROUNDS: Final = {True: 12, False: 3}  # concurrent rounds, keyed in the same way
_STALL_US: Final = 10 * SECOND  # during the fault phase; larger time errors are corrected at once
_EXPIRY_READ_SHARE: Final = 0.9
_SLOW_BEHAVIOUR: Final = attrs.evolve(_BASE_BEHAVIOUR, think_us=SECOND // 5)
_CONSUMER_BEHAVIOUR: Final = attrs.evolve(
    _BASE_BEHAVIOUR, patience_us=3 * SECOND, abandon_chance=0.05
)


class Applications:
    """The application clients of one run, and the state that their checks share."""

    def __init__(self, cluster: ServerCluster) -> None:
        """Create the state that each application's clients share.

        `create_clients` makes the clients later. A forced recovery may lose acknowledged writes, so
        the checks are given a way to detect one. A worker round is a group of clients that block on
        job queues. `_is_thorough` selects the longer final checks for some seeds.
        """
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
        self._delivered_jobs: dict[bytes, None] = {}  # jobs that a node has sent to a client
        self._is_thorough = (
            cluster.scenario.seed % _THOROUGH_SEED_INTERVAL == _THOROUGH_SEED_INTERVAL - 1
        )

    def _create_replays(
        self, databases: Sequence[bytes], first_offset: int
    ) -> list[TranscriptReplay]:
        """Create a transcript replay for each database.

        Each seed starts at a different transcript, and `first_offset` is added to that index. The
        replays advance by `len(databases)` transcripts at a time, so that they do not overlap.
        """
        cluster = self._cluster

        def earliest_log_time_ms() -> int:
            """Return the lowest replicated time of any node; keys expired by then are gone
            everywhere.
            """
            return min(cluster.log_times_ms(), default=0)

        return [
            TranscriptReplay(
                cluster.scenario.seed * _TRANSCRIPTS_PER_SEED + first_offset + index,
                len(databases),
                database,
                cluster.reply_checker,
                earliest_log_time_ms,
            )
            for index, database in enumerate(databases)
        ]

    def create_clients(self) -> Iterator[tuple[str, RequestSource, ClientBehaviour]]:
        """Yield the name, request source and behaviour of each client in the workload.

        Each row of `client_types` has a name prefix, the number of clients, their behaviour and
        their factory. In the workload, `anything` counts command fuzzers, `operators`
        administrative fuzzers, `guests` users whose access gets revoked, `ruled` users that try to
        bypass their ACL rules, and `recorded` transcript clients.
        """
        workload, cluster = self._workload, self._cluster
        acl_owner, expiry_client_count = (
            Owner(cluster.node_at),
            workload.expiries * cluster.scenario.has_accurate_time,
        )
        client_types: Sequence[
            tuple[str, int, ClientBehaviour, Callable[[str, Random], RequestSource]]
        ] = (
            ("a", workload.anything, _BASE_BEHAVIOUR, lambda _, rng: CommandFuzzer(cluster, rng)),
            (
                "o",
                workload.operators,
                _SLOW_BEHAVIOUR,
                lambda _, rng: CommandFuzzer(cluster, rng, is_admin=True),
            ),
            ("w", min(1, workload.guests), _FAST_BEHAVIOUR, lambda _name, _rng: acl_owner),
            ("g", workload.guests, _FAST_BEHAVIOUR, lambda _, rng: GuestClient(acl_owner, rng)),
            (
                "e",
                expiry_client_count,
                _BASE_BEHAVIOUR,
                lambda _, rng: ExpiryClient(self._expiring_keys, rng),
            ),
            (
                "q",
                workload.queues,
                _CONSUMER_BEHAVIOUR,
                partial(ConsumerClient, self._deliveries),
            ),
            ("l", workload.lists, _BASE_BEHAVIOUR, partial(ListAppendClient, self._lists)),
            ("b", workload.ruled, _FAST_BEHAVIOUR, self._new_restricted_client),
            ("x", workload.recorded, _FASTEST_BEHAVIOUR, self._new_transcript_client),
        )
        for prefix, count, behaviour, create_source in client_types:
            for name in [f"{prefix}{index + 1}" for index in range(count)]:
                yield (
                    name,
                    create_source(name, self._rng_of(name)),
                    self._with_redirect_policy(behaviour),
                )

    def _rng_of(self, client_name: str) -> Random:
        """Return the seeded random generator of the named client."""
        return stream(self._cluster.scenario.seed, "errands", client_name)

    def _with_redirect_policy(self, behaviour: ClientBehaviour) -> ClientBehaviour:
        """Make the client follow redirects (`follows`), unless the nodes forward its writes."""
        return attrs.evolve(
            behaviour, follows=self._cluster.scenario.writes is not WriteMode.FORWARD
        )

    def _new_restricted_client(self, _name: str, rng: Random) -> RestrictedUserFuzzer:
        """Create a fuzzer that runs as a restricted ACL user, and keep it for the final checks."""
        self._restricted_clients.append(RestrictedUserFuzzer(self._cluster, rng))
        return self._restricted_clients[-1]

    def _new_transcript_client(self, name: str, rng: Random) -> TranscriptClient:
        """Create a client that joins one of the replays, chosen by the number in its name."""
        replay = self._replays[int(name[1:]) % len(self._replays)]
        return TranscriptClient(name, replay, rng)

    @property
    def steps_done(self) -> int:
        """The total number of transcript requests that have been replayed."""
        return sum(replay.steps_done for replay in self._replays)

    def start_worker_round(self, world: World, nodes: Sequence[str]) -> WorkerRound:
        """Start a round of workers that block on job queues at the given nodes."""
        delivered_jobs = self._delivered_jobs
        self._cluster.on_reply = lambda reply: delivered_jobs.update(dict.fromkeys(jobs_in(reply)))
        rng = stream(self._cluster.scenario.seed, "shifts", self._worker_round_count)
        self._worker_rounds.append(WorkerRound(world, self._worker_round_count, rng, nodes))
        self._worker_round_count += 1
        return self._worker_rounds[-1]

    def finish_worker_rounds(self, world: World) -> None:
        """End all rounds of blocked workers, and check their invariants.

        First check that no job or message was lost or duplicated. Then check (`deletes`) that
        deleting each round's stream unblocks its reader.
        """
        world.run_briefly()
        for worker_round in self._worker_rounds:
            worker_round.end()
        world.run_until(
            lambda: all(worker_round.has_ended for worker_round in self._worker_rounds),
            "a listener is not answered",
        )
        for worker_round in self._worker_rounds:  # first, because a write could wake stuck workers
            worker_round.check(self._delivered_jobs.__contains__)
        while self._worker_rounds:
            self._worker_rounds.pop().check(self._delivered_jobs.__contains__, deletes=True)

    def run_final_checks(self, world: World) -> None:
        """Run the applications' checks on the healed cluster, after all other clients have left.

        They are skipped after a forced recovery, which may have lost data. `workload.anything` is
        the number of command fuzzers. A restricted client tries to bypass the ACL rules of the user
        bob, and setting a client's `is_over` stops it.
        """
        cluster, workload = self._cluster, self._workload
        if cluster.reply_checker.has_forced_recovery:
            return
        if workload.anything and cluster.scenario.has_accurate_time:
            self._check_expiry_across_transfers(world)
        for restricted_client in self._restricted_clients:  # its setup may not have finished yet
            restricted_client.is_over = False
            cluster.run_client(
                "bob",
                cluster.addresses,
                restricted_client,
                self._with_redirect_policy(_FAST_BEHAVIOUR),
            )
            world.run_until(restricted_client.is_set_up, "the restricted user is not created")
            restricted_client.is_over = True
        # For odd seeds make memory full, because requests then take other code paths.
        world.execute((b"CONFIG", b"SET", b"maxmemory", b"%d" % (cluster.scenario.seed % 2)))
        for name in world.node_names if workload.anything else ():
            source = CommandFuzzer(cluster, self._rng_of(f"any-{name}"), burst_size=BURST_SIZE)
            world.start_client(f"any-{name}", name, source)
        for restricted_client in self._restricted_clients:
            restricted_client.connect_to_each_node(world)
        world.run_briefly()
        world.execute((b"CONFIG", b"SET", b"maxmemory", b"0"))
        self._check_timeout_despite_wakeups(world)
        for _ in range(_WORKER_ROUNDS[self._is_thorough] if workload.queues else 0):
            self.start_worker_round(world, world.node_names).schedule_jobs()
        self._replay_transcripts(world)
        self.finish_worker_rounds(world)
        for restricted_client in self._restricted_clients:
            restricted_client.check(world)
        self._lists.check()

    def _check_timeout_despite_wakeups(self, world: World) -> None:
        """Wait for a blocked XREAD to time out while irrelevant entries keep waking it."""
        replies = list[Reply]()
        blocking_read = (b"XREAD", b"BLOCK", b"750", b"STREAMS", b"busy", b"%d" % 2**60)
        world.command(
            blocking_read, self._rng_of("reader").choice(world.node_names), replies.append
        )
        while not replies:
            world.execute((b"XADD", b"busy", b"*", b"field", b"value"))
            world.run_briefly()

    def _check_expiry_across_transfers(self, world: World) -> None:
        """Check that keys expire on time while the leadership is transferred three times.

        An expiry client runs at every node, and fails the run if a key expires early or late. It
        mostly reads, because writes would advance the cluster's clock and so hide a clock that
        lags.
        """
        self._expiring_keys.stall_us = 0
        expiry_client = ExpiryClient(
            self._expiring_keys, self._rng_of("expiry"), reads=_EXPIRY_READ_SHARE
        )
        for name in world.node_names:
            world.start_client(f"expiry-{name}", name, expiry_client)
        for transfer_delay_ms in (100, 200, 300):
            world.scheduler.after(transfer_delay_ms * MS, world.view.transfer_leadership)
        world.run_briefly()
        world.run_briefly()  # continue under a stable leader
        expiry_client.is_over = True

    def _replay_transcripts(self, world: World) -> None:
        """Replay a batch of transcripts at full speed on the healed cluster.

        Do nothing if the workload has no transcript clients (`recorded`). With `is_hurried`, a
        client sends long pipelines; setting `is_over` stops it.
        """
        cluster = self._cluster
        if not self._workload.recorded:
            return
        is_single_node = len(world.node_names) == 1
        transcript_count = (
            _SINGLE_NODE_TRANSCRIPTS if is_single_node else _FINAL_TRANSCRIPTS[self._is_thorough]
        )
        replays = self._create_replays(_FINAL_DATABASES, _FAULT_PHASE_TRANSCRIPTS)
        clients: list[TranscriptClient] = []
        for index, replay in enumerate(replays):
            name = f"y{index}"
            clients.append(TranscriptClient(name, replay, self._rng_of(name), is_hurried=True))
            cluster.run_client(
                name, cluster.addresses, clients[-1], self._with_redirect_policy(_FASTEST_BEHAVIOUR)
            )
        world.run_until(
            lambda: all(
                running_replay.started_count > transcript_count or running_replay.may_have_lost_data
                for running_replay in replays
            ),
            "the transcript replays do not finish",
        )
        for client in clients:
            client.is_over = True
