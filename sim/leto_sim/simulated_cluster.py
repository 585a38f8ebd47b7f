"""A simulated cluster that is driven by hand: by a test, a rule of Hypothesis, a prompt.

Time is virtual, and passes only in these calls. Every check of a run is on all the while; what a
call makes visible is raised by that call, as `SimulationFailed`.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias, TypeVar, overload

import attrs

from leto.machine import StateMachine
from leto.raft.types import Micros
from leto.resp import Reply
from leto_sim.cluster_view import ClusterView, NodeView
from leto_sim.faults import Fault, ServerFault
from leto_sim.invariants import Invariant, ScheduledFault
from leto_sim.levels import level_named, level_of
from leto_sim.result import PropertyViolated, RunResult, SimulationFailed
from leto_sim.scenario import AnyScenario
from leto_sim.system_under_test import SystemUnderTest
from leto_sim.view.document import build_document, render_page
from leto_sim.workloads import CommandWorkload, Query
from leto_sim.world.time import MS

DEFAULT_TIMEOUT_US = 10_000 * MS
_BOOTSTRAP_TIMEOUT_US = 60_000 * MS
AnswerT = TypeVar("AnswerT")
MachineT = TypeVar("MachineT", bound=StateMachine)
MANUAL_WORKLOAD: Final = CommandWorkload(commands=())
"""No client asks for anything by itself; commands are numbered all the same."""


class NotApplied(Exception):
    """The request was certainly not carried out; `leader` is whom to ask instead, if known."""

    def __init__(self, what: str, leader: str | None = None) -> None:
        super().__init__(f"{what}; ask {leader or 'again, no leader is known'}")
        self.leader = leader


class MaybeApplied(Exception):
    """The command may have been applied, or may be applied later."""


Answer: TypeAlias = bytes | NotApplied | MaybeApplied


@attrs.define(eq=False)
class Pending:
    """A command under way. `result` is set once it is applied where it was proposed."""

    command: bytes
    is_settled: bool = False
    result: bytes | None = None
    error: Exception | None = None

    def settle(self, answer: Answer) -> None:
        """Only the first answer counts."""
        if self.is_settled:
            return
        self.is_settled = True
        if isinstance(answer, bytes):
            self.result = answer
        else:
            self.error = answer


class DidNotHappen(AssertionError):
    """What was waited for has not come about in time."""


class SimulatedCluster(ClusterView):
    """Nodes, founded and started. At node level no node leads yet; whole servers have joined.

    Args:
        machine: makes a state machine; its class will do. Without it there are registers at
            node level, and Leto's own keys and values in whole servers.
        level: `"node"`: the machine over consensus alone; `"server"`: in whole servers, with
            files, wire and group commit. A scenario has its own.
        nodes: how many found the cluster.
        seed: decides all that is left to chance.
        scenario: settings, network, disks, and faults that strike by themselves; with
            it, `nodes` and `seed` are its own. Without it the world is calm.
        invariants: what must hold besides all that Leto checks.
        faults: faults of yours that strike by themselves.
        compares_every_content: whether nodes' contents are compared after each command.
        recorded: whether it is written down for `page`; the run takes twice the time.
    """

    def __init__(
        self,
        machine: Callable[[], StateMachine] | None = None,
        *,
        level: str = "node",
        nodes: int = 3,
        seed: int = 0,
        scenario: AnyScenario | None = None,
        invariants: Sequence[Invariant] = (),
        faults: Sequence[ScheduledFault] = (),
        compares_every_content: bool = True,
        recorded: bool = False,
    ) -> None:
        chosen = level_named(level) if scenario is None else level_of(scenario)
        calm = chosen.scenario_type(seed=seed, nodes=nodes)
        parts = SystemUnderTest(
            machine=machine or chosen.default_system(calm).machine,
            workload=MANUAL_WORKLOAD,
            invariants=tuple(invariants),
            faults=tuple(faults),
            compares_every_content=compares_every_content,
        )
        scenario = chosen.without_clients(scenario or calm)
        self._run = chosen.with_system(parts).create_run(scenario, traced=True)
        self._recording = self._run.record() if recorded else None
        super().__init__(self._run.view)
        founding = "the founding of a cluster"
        self.run_until(lambda: not self.is_changing, within_us=_BOOTSTRAP_TIMEOUT_US, what=founding)

    @property
    def scenario(self) -> AnyScenario:
        """What it is made of."""
        return self._run.scenario

    @property
    def result(self) -> RunResult:
        """How the run stands: events, commits, the last events."""
        return self._run.result()

    def page(self, result: RunResult | None = None) -> str | None:
        """The recorded run as a page (HTML) to look at; None if it is not recorded."""
        if self._recording is None:
            return None
        return render_page(build_document(self._recording, result or self.result, self._run))

    # --- time ---------------------------------------------------------------------------

    def run_for(self, for_us: Micros) -> None:
        """Lets so much time pass."""
        scheduler = self._run.scheduler
        until = scheduler.now + for_us
        scheduler.at(until, lambda: None)
        while scheduler.now < until:
            self._call_checked(scheduler.step)

    def run_until(
        self,
        condition: Callable[[], object],
        *,
        within_us: Micros = DEFAULT_TIMEOUT_US,
        what: str = "what was waited for",
    ) -> None:
        """Lets time pass until the condition is true; `DidNotHappen` if it is not in time."""
        give_up_at = self.now_us + within_us
        self._run.scheduler.at(give_up_at + 1, lambda: None)  # something is to come then
        while not condition():
            if self.now_us > give_up_at:
                raise DidNotHappen(f"{what} has not happened within {within_us / 1e6:g} s")
            self._call_checked(self._run.scheduler.step)

    def wait_for_leader(self, *, within_us: Micros = DEFAULT_TIMEOUT_US) -> NodeView:
        """Lets time pass until there is a leader that has committed an entry of its term."""
        self.run_until(lambda: self._run.has_ready_leader, within_us=within_us, what="an election")
        leader = self.leader
        assert leader is not None, "that was waited for"
        return leader

    def settle(self, *, within_us: Micros = DEFAULT_TIMEOUT_US) -> None:
        """Lets time pass until all running members have applied all there is, and compares them."""
        what = "agreement of all nodes"
        self.run_until(lambda: self._run.is_converged, within_us=within_us, what=what)
        self._call_checked(self._run.compare_contents)

    # --- clients ------------------------------------------------------------------------

    def submit(self, command: bytes, to: str | None = None) -> Pending:
        """Proposes a command, to the leader if to no other node, and does not wait.

        Raises:
            NotApplied: there is no leader, or the node is down.
        """
        name, pending = self._resolve_target(to), Pending(command)
        self._call_checked(lambda: self._run.propose(name, command, pending.settle))
        return pending

    def propose(
        self, command: bytes, to: str | None = None, *, within_us: Micros = DEFAULT_TIMEOUT_US
    ) -> bytes:
        """Has a command applied, and returns its result. Waits for a leader if `to` is None.

        Raises:
            NotApplied: it certainly was not.
            MaybeApplied: that is not known.
        """
        if to is None:
            self.wait_for_leader(within_us=within_us)
        pending = self.submit(command, to)
        self._await_answer(lambda: pending.is_settled, within_us, MaybeApplied)
        if pending.error is not None:
            raise pending.error
        assert pending.result is not None, "what is committed has a result"
        return pending.result

    @overload
    def query(
        self, kind: Query, *, at: str | None = None, within_us: Micros = DEFAULT_TIMEOUT_US
    ) -> object: ...

    @overload
    def query(
        self,
        kind: type[MachineT],
        answer: Callable[[MachineT], AnswerT],
        at: str | None = None,
        *,
        within_us: Micros = DEFAULT_TIMEOUT_US,
    ) -> AnswerT: ...

    def query(
        self,
        kind: type[MachineT] | Query,
        answer: Callable[[MachineT], AnswerT] | None = None,
        at: str | None = None,
        *,
        within_us: Micros = DEFAULT_TIMEOUT_US,
    ) -> object:
        """Asks a node's machine once it has all that was acknowledged anywhere (§6.4).

        Either `query(Bank, lambda bank: bank.total)`, or a `Query` as clients have it.

        Raises:
            NotApplied: the node cannot tell, or has not told in time.
        """
        if not isinstance(kind, Query):
            if answer is None:
                raise TypeError(f"what is a {kind.__name__} asked? Say query({kind.__name__}, ...)")
            kind = Query.of(kind, answer)
        if at is None:
            self.wait_for_leader(within_us=within_us)
        name = self._resolve_target(at)
        told: list[StateMachine | NotApplied] = []
        self._call_checked(lambda: self._run.read(name, told.append))
        self._await_answer(lambda: told, within_us, NotApplied)
        if isinstance(told[0], NotApplied):
            raise told[0]
        return kind.answer(told[0])

    def command(
        self,
        *words: str | bytes | int,
        to: str | None = None,
        within_us: Micros = DEFAULT_TIMEOUT_US,
    ) -> Reply:
        """Sends a command in the Redis protocol, and returns the reply; whole servers only.

        Without `to` it goes around until a node deals with it, as a client does that knows
        all of them.

        Raises:
            NotApplied: that node does not run.
            MaybeApplied: there is no reply in time.
        """
        name = None if to is None else self._resolve_target(to)
        replies: list[Reply] = []
        asked = tuple(word if isinstance(word, bytes) else str(word).encode() for word in words)
        disconnect = self._run.command(asked, name, replies.append)
        self._await_answer(lambda: replies, within_us, MaybeApplied, disconnect)
        return replies[0]

    def inject(self, fault: object) -> None:
        """Lets one of Leto's own faults happen now; what it undoes later it undoes by itself."""
        level = self._run.level
        if not isinstance(fault, ServerFault if level == "server" else Fault):
            raise TypeError(f'not a fault of level="{level}": {fault!r}')
        self._call_checked(lambda: self._run.nemesis.inject(fault))

    # --- inside -------------------------------------------------------------------------

    def _resolve_target(self, name: str | None) -> str:
        if name is None:
            if self.leader is None:
                raise NotApplied("there is no leader")
            return self.leader.name
        if not self.node(name).is_running:
            raise NotApplied(f"{name} does not run")
        return name

    def _await_answer(
        self,
        has_come: Callable[[], object],
        within_us: Micros,
        failure: Callable[[str], Exception],
        give_up: Callable[[], None] = lambda: None,
    ) -> None:
        try:
            self.run_until(has_come, within_us=within_us)
        except DidNotHappen as silent:
            give_up()
            raise failure(f"no answer within {within_us / 1e6:g} s") from silent

    def _call_checked(self, perform: Callable[[], object]) -> None:
        try:
            perform()
        except PropertyViolated as fault:
            raise SimulationFailed(self._run.result(fault)) from fault

    # Names from earlier releases.
    strike = inject
