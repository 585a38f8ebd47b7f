"""Which applications a scenario has, and how they are judged when all is over."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final, Protocol

import attrs

from leto.server import WriteMode
from leto_sim.server_level.applications.any_command import AT_ONCE, AnyRequests
from leto_sim.server_level.applications.consumers import ConsumerRequests, Deliveries
from leto_sim.server_level.applications.lifetimes import LifetimeRequests, Lifetimes
from leto_sim.server_level.applications.lists import ListRequests, Lists
from leto_sim.server_level.applications.recorded import Conversation, RecordedRequests
from leto_sim.server_level.applications.rules import RuledRequests
from leto_sim.server_level.applications.secrets import GuestRequests, Loan, OwnerRequests
from leto_sim.server_level.applications.workers import Shift, World, jobs_in
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.redis_client import Manners, Question
from leto_sim.server_level.requests import Workload
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND

_RESTLESS: Final = Manners(
    think_us=40 * MS, hurry_chance=0.0, leave_chance=0.1, abandon_chance=0.01, follows=False
)
_EAGER: Final = attrs.evolve(_RESTLESS, think_us=8 * MS, retry_us=20 * MS)
_BUSY: Final = attrs.evolve(_RESTLESS, think_us=4 * MS, idle_us=30 * MS, retry_us=20 * MS)
_DATABASES: Final = (b"0", b"1", b"9")  # of conversations, which are had at the same time
_PER_SEED: Final = 10  # of them, nearly: the next seed goes on with others
_DATABASES_AT_LAST: Final = (b"2", b"3", b"4")
_THOROUGH: Final = 4  # one seed of so many goes on for long after the storm, which takes time
_CONVERSATIONS_AT_LAST: Final = {True: 10, False: 2}  # in each of them
_SHIFTS: Final = {True: 12, False: 3}  # of workers, at the same time
_WATCHING_READS: Final = 0.97
_AT_LEISURE: Final = attrs.evolve(_RESTLESS, think_us=SECOND // 5)
_PATIENT: Final = attrs.evolve(_RESTLESS, patience_us=3 * SECOND, abandon_chance=0.05)


class Asking(Protocol):
    """What a client asks for, until it `is_over`."""

    is_over: bool

    def __call__(self) -> Sequence[Question]: ...


class Applications:
    def __init__(self, cluster: ServerCluster, workload: Workload) -> None:
        self._cluster = cluster
        self._workload = workload
        self._now_ms = lambda: max(cluster.times_ms(), default=0)
        clocks = self._now_ms, lambda: cluster.scheduler.now // MS
        self._deliveries = Deliveries(clocks)
        self._lists = Lists()
        self._loan = Loan(cluster.node_at)
        self._lifetimes = Lifetimes(lambda: cluster.scheduler.now)
        self._conversations = self._conversations_in(_DATABASES, _PER_SEED)
        self._ruled: list[RuledRequests] = []
        self._shifts: list[Shift] = []
        self._shifts_begun = 0
        self._answered: dict[bytes, None] = {}  # jobs that nodes have told clients of
        self._is_thorough = cluster.scenario.seed % _THOROUGH == _THOROUGH - 1

    def _conversations_in(self, databases: Sequence[bytes], per_seed: int) -> list[Conversation]:
        """One in each database; so many of a seed are others than the next seed's."""
        cluster = self._cluster

        def everywhere_ms() -> int:
            """What has expired by then is gone, though a node has not heard yet of clocks that went back."""
            return min(cluster.times_ms(), default=0)

        return [
            Conversation(
                cluster.scenario.seed * per_seed + at,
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
        seed = cluster.scenario.seed
        for letter, count, employ in (
            ("a", workload.anything, self._for_anything),
            ("o", workload.operators, self._for_orders),
            ("w", min(1, workload.guests), lambda _name, _rng: OwnerRequests(self._loan)),
            ("g", workload.guests, lambda _name, rng: GuestRequests(self._loan, rng)),
            ("e", workload.expiries if cluster.scenario.keeps_time else 0, self._for_a_while),
            ("q", workload.queues, self._for_jobs),
            ("l", workload.lists, self._for_lists),
            ("b", workload.ruled, self._with_rules),
            ("x", workload.recorded, self._with_a_recording),
        ):
            for number in range(count):
                name = f"{letter}{number + 1}"
                yield name, employ(name, stream(seed, "errands", name)), self._manners(letter)

    def _manners(self, letter: str) -> Manners:
        manners = {"q": _PATIENT, "o": _AT_LEISURE, "x": _BUSY}.get(
            letter, _EAGER if letter in "bgw" else _RESTLESS
        )
        follows = self._cluster.scenario.writes is not WriteMode.FORWARD
        return attrs.evolve(manners, follows=follows)

    def _for_anything(self, _name: str, rng: Random, at_once: int = 0) -> AnyRequests:
        counted, leads = self._cluster.panel.situations.commands, self._cluster.leads
        is_alone = self._workload.is_alone
        return AnyRequests(
            rng,
            self._now_ms,
            leads,
            counted,
            alone=is_alone,
            promises=self._cluster.promises,
            at_once=at_once,
        )

    def _for_orders(self, _name: str, rng: Random) -> AnyRequests:
        counted, leads = self._cluster.panel.situations.commands, self._cluster.leads
        return AnyRequests(rng, self._now_ms, leads, counted, orders=True)

    def _for_a_while(self, _name: str, rng: Random) -> LifetimeRequests:
        return LifetimeRequests(self._lifetimes, rng)

    def _for_jobs(self, name: str, rng: Random) -> ConsumerRequests:
        return ConsumerRequests(name, self._deliveries, rng)

    def _for_lists(self, name: str, rng: Random) -> ListRequests:
        return ListRequests(name, self._lists, rng)

    def _with_rules(self, _name: str, rng: Random) -> RuledRequests:
        counted = self._cluster.panel.situations.commands
        self._ruled.append(RuledRequests(rng, self._now_ms, self._cluster.leads, counted))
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
        world.wait(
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
        for name in world.names if workload.anything else ():
            rng = stream(cluster.scenario.seed, "errands", f"any-{name}")
            world.employ(f"any-{name}", name, self._for_anything(name, rng, AT_ONCE))
        for _ in range(_SHIFTS[self._is_thorough] if workload.queues else 0):
            self.begin_shift(world, world.names).supply()
        for ruled in self._ruled:
            ruled.come_back(world)
        self._converse(world)
        self.end_shifts(world)
        for ruled in self._ruled:
            ruled.judge(world)
        self._lists.judge()

    def _watch_expiry(self, world: World) -> None:
        """Keys expire while hardly any write lets the log's time pass, and leaders change."""
        rng = stream(self._cluster.scenario.seed, "errands", "expiry")
        client = LifetimeRequests(self._lifetimes, rng, reads=_WATCHING_READS)
        for name in world.names:
            world.employ(f"expiry-{name}", name, client)

        def transfer() -> None:
            world.command((b"RAFT", b"TRANSFER"), None, lambda _: None)

        for after_ms in (100, 200, 300):
            world.after(after_ms * MS, transfer)
        world.pause()
        client.is_over = True

    def _converse(self, world: World) -> None:
        """Many conversations, since nothing disturbs the nodes."""
        cluster = self._cluster
        if not self._workload.recorded:
            return
        at_last = _CONVERSATIONS_AT_LAST[self._is_thorough]
        conversations = self._conversations_in(
            _DATABASES_AT_LAST, at_last * len(_DATABASES_AT_LAST)
        )
        clients: list[RecordedRequests] = []
        for at, conversation in enumerate(conversations):
            name = f"y{at}"
            rng = stream(cluster.scenario.seed, "errands", name)
            clients.append(RecordedRequests(name, conversation, rng, is_hurried=True))
            cluster.run_client(name, cluster.addresses, clients[-1], self._manners("x"))
        world.wait(
            lambda: all(one.begun > at_last or one.is_void for one in conversations),
            "conversations do not end",
        )
        for client in clients:
            client.is_over = True
