"""Which applications a scenario has, and how they are judged when all is over."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.resp import Reply
from leto.server import WriteMode
from leto_sim.server_level.applications.any_command import AT_ONCE, AnyRequests
from leto_sim.server_level.applications.consumers import ConsumerRequests, Deliveries
from leto_sim.server_level.applications.lifetimes import LifetimeRequests, Lifetimes
from leto_sim.server_level.applications.lists import ListRequests, Lists
from leto_sim.server_level.applications.recorded import FLUSHED, Conversation, RecordedRequests
from leto_sim.server_level.applications.rules import RuledRequests
from leto_sim.server_level.applications.secrets import GuestRequests, Owner
from leto_sim.server_level.applications.workers import Shift, World, jobs_in
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.redis_client import Asking, Manners
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND

# These clients never hurry: each waits for the answers to its pipeline.
_RESTLESS: Final = Manners(
    think_us=40 * MS, hurry_chance=0.0, leave_chance=0.1, abandon_chance=0.01, follows=False
)
_EAGER: Final = attrs.evolve(_RESTLESS, think_us=8 * MS, retry_us=20 * MS)
_BUSY: Final = attrs.evolve(_RESTLESS, think_us=4 * MS, idle_us=30 * MS, retry_us=20 * MS)
_DATABASES: Final = (b"0", b"1", b"9")  # of conversations, which are had at the same time
_PER_SEED: Final = 45  # the next seed begins this many conversations later
_IN_THE_STORM: Final = 15  # the conversations after the storm begin this many later
_DATABASES_AT_LAST: Final = (b"2", b"3", FLUSHED)
_THOROUGH: Final = 4  # one seed of so many goes on for long after the storm, which takes time
_CONVERSATIONS_AT_LAST: Final = {True: 6, False: 2}  # in each of them
_CONVERSATIONS_ALONE: Final = 45  # in their place, with a single node, where they take less time
_SHIFTS: Final = {True: 12, False: 3}  # of workers, at the same time
_STALL_US: Final = 10 * SECOND  # while faults strike; a larger error of time is corrected at once
_WATCHING_READS: Final = 0.9
_AT_LEISURE: Final = attrs.evolve(_RESTLESS, think_us=SECOND // 5)
_PATIENT: Final = attrs.evolve(_RESTLESS, patience_us=3 * SECOND, abandon_chance=0.05)


class Applications:
    def __init__(self, cluster: ServerCluster) -> None:
        self._cluster = cluster
        self._workload = cluster.scenario.workload
        clocks = cluster.latest_time_ms, lambda: cluster.scheduler.now // MS
        self._deliveries = Deliveries(clocks, lambda: cluster.promises.has_forced)
        self._lists = Lists()
        self._lifetimes = Lifetimes(lambda: cluster.scheduler.now, lambda: cluster.panel.elections)
        self._lifetimes.may_be_lost = lambda: cluster.promises.has_forced
        self._lifetimes.stall_us = _STALL_US
        self._conversations = self._conversations_in(_DATABASES, 0)
        self._ruled: list[RuledRequests] = []
        self._shifts: list[Shift] = []
        self._shifts_begun = 0
        self._answered: dict[bytes, None] = {}  # jobs that nodes have told clients of
        self._is_thorough = cluster.scenario.seed % _THOROUGH == _THOROUGH - 1

    def _conversations_in(self, databases: Sequence[bytes], first: int) -> list[Conversation]:
        """One in each database, from this place on among the seed's conversations."""
        cluster = self._cluster

        def everywhere_ms() -> int:
            """What has expired by then is gone, though a node has not heard yet of clocks that went back."""
            return min(cluster.times_ms(), default=0)

        return [
            Conversation(
                cluster.scenario.seed * _PER_SEED + first + at,
                len(databases),
                database,
                cluster.promises,
                everywhere_ms,
            )
            for at, database in enumerate(databases)
        ]

    def employ(self) -> Iterator[tuple[str, Asking, Manners]]:
        """Each client's name, what it asks for, and how it behaves."""
        workload, cluster = self._workload, self._cluster
        owner, expiries = Owner(cluster.node_at), workload.expiries * cluster.scenario.keeps_time
        kinds: Sequence[tuple[str, int, Manners, Callable[[str, Random], Asking]]] = (
            ("a", workload.anything, _RESTLESS, lambda _, rng: AnyRequests(cluster, rng)),
            (
                "o",
                workload.operators,
                _AT_LEISURE,
                lambda _, rng: AnyRequests(cluster, rng, orders=True),
            ),
            ("w", min(1, workload.guests), _EAGER, lambda _name, _rng: owner),
            ("g", workload.guests, _EAGER, lambda _, rng: GuestRequests(owner, rng)),
            ("e", expiries, _RESTLESS, lambda _, rng: LifetimeRequests(self._lifetimes, rng)),
            ("q", workload.queues, _PATIENT, partial(ConsumerRequests, self._deliveries)),
            ("l", workload.lists, _RESTLESS, partial(ListRequests, self._lists)),
            ("b", workload.ruled, _EAGER, self._with_rules),
            ("x", workload.recorded, _BUSY, self._with_a_recording),
        )
        for letter, count, manners, employ in kinds:
            for name in [f"{letter}{number + 1}" for number in range(count)]:
                yield name, employ(name, self._rng_of(name)), self._finding_leader(manners)

    def _rng_of(self, name: str) -> Random:
        return stream(self._cluster.scenario.seed, "errands", name)

    def _finding_leader(self, manners: Manners) -> Manners:
        return attrs.evolve(manners, follows=self._cluster.scenario.writes is not WriteMode.FORWARD)

    def _with_rules(self, _name: str, rng: Random) -> RuledRequests:
        self._ruled.append(RuledRequests(self._cluster, rng))
        return self._ruled[-1]

    def _with_a_recording(self, name: str, rng: Random) -> RecordedRequests:
        conversation = self._conversations[int(name[1:]) % len(self._conversations)]
        return RecordedRequests(name, conversation, rng)

    @property
    def done(self) -> int:
        """Steps of conversations."""
        return sum(conversation.done for conversation in self._conversations)

    def begin_shift(self, world: World, nodes: Sequence[str]) -> Shift:
        """Workers wait for jobs from now on, whatever happens to the nodes."""
        answered = self._answered
        self._cluster.on_answer = lambda reply: answered.update(dict.fromkeys(jobs_in(reply)))
        rng = stream(self._cluster.scenario.seed, "shifts", self._shifts_begun)
        self._shifts.append(Shift(world, self._shifts_begun, rng, nodes))
        self._shifts_begun += 1
        return self._shifts[-1]

    def end_shifts(self, world: World) -> None:
        world.pause()
        for shift in self._shifts:
            shift.end()
        world.run_until(
            lambda: all(shift.has_ended for shift in self._shifts), "a listener is not answered"
        )
        for shift in self._shifts:  # before a write can wake their workers
            shift.judge(self._answered.__contains__)
        while self._shifts:
            self._shifts.pop().judge(self._answered.__contains__, deletes=True)

    def judge(self, world: World) -> None:
        """To be called when all clients have left; where a quorum was given up, much may be lost."""
        cluster, workload = self._cluster, self._workload
        if cluster.promises.has_forced:
            return
        if workload.anything and cluster.scenario.keeps_time:
            self._watch_expiry(world)
        for ruled in self._ruled:  # the storm may have been too short to make its user
            ruled.is_over = False
            cluster.run_client("bob", cluster.addresses, ruled, self._finding_leader(_EAGER))
            world.run_until(ruled.is_founded, "a user is not made")
            ruled.is_over = True
        # Where memory is full, requests take other ways through a node.
        world.answer_to((b"CONFIG", b"SET", b"maxmemory", b"%d" % (cluster.scenario.seed % 2)))
        for name in world.names if workload.anything else ():
            asking = AnyRequests(cluster, self._rng_of(f"any-{name}"), at_once=AT_ONCE)
            world.employ(f"any-{name}", name, asking)
        for ruled in self._ruled:
            ruled.come_back(world)
        world.pause()
        world.answer_to((b"CONFIG", b"SET", b"maxmemory", b"0"))
        self._wake_in_vain(world)
        for _ in range(_SHIFTS[self._is_thorough] if workload.queues else 0):
            self.begin_shift(world, world.names).supply()
        self._converse(world)
        self.end_shifts(world)
        for ruled in self._ruled:
            ruled.judge(world)
        self._lists.judge()

    def _wake_in_vain(self, world: World) -> None:
        """Entries wake a reader that waits for later ones. Its timeout must end nevertheless."""
        told = list[Reply]()
        wait = (b"XREAD", b"BLOCK", b"750", b"STREAMS", b"busy", b"%d" % 2**60)
        world.command(wait, self._rng_of("reader").choice(world.names), told.append)
        while not told:
            world.answer_to((b"XADD", b"busy", b"*", b"field", b"value"))
            world.pause()

    def _watch_expiry(self, world: World) -> None:
        """Keys expire while hardly any write lets the log's time pass, and leaders change."""
        self._lifetimes.stall_us = 0
        client = LifetimeRequests(self._lifetimes, self._rng_of("expiry"), reads=_WATCHING_READS)
        for name in world.names:
            world.employ(f"expiry-{name}", name, client)
        for after_ms in (100, 200, 300):
            world.scheduler.after(after_ms * MS, world.nemesis.transfer_leadership)
        world.pause()
        world.pause()  # with one leader
        client.is_over = True

    def _converse(self, world: World) -> None:
        """Many conversations, since nothing disturbs the nodes."""
        cluster = self._cluster
        if not self._workload.recorded:
            return
        is_alone = len(world.names) == 1
        at_last = _CONVERSATIONS_ALONE if is_alone else _CONVERSATIONS_AT_LAST[self._is_thorough]
        conversations = self._conversations_in(_DATABASES_AT_LAST, _IN_THE_STORM)
        clients: list[RecordedRequests] = []
        for at, conversation in enumerate(conversations):
            name = f"y{at}"
            clients.append(
                RecordedRequests(name, conversation, self._rng_of(name), is_hurried=True)
            )
            cluster.run_client(name, cluster.addresses, clients[-1], self._finding_leader(_BUSY))
        world.run_until(
            lambda: all(one.begun > at_last or one.is_void for one in conversations),
            "conversations do not end",
        )
        for client in clients:
            client.is_over = True
