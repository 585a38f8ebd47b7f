"""The final phase of a randomized Raft test (walk), in which the cluster must recover.

First a bare quorum may have to commit a write while the other nodes stay faulty. Then everything is
healed: a write must be committed, every request answered, and all members must converge, serve
reads and free their disks. With hand-back, a voter of the highest priority must come to lead.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from leto.raft.actions import Committed, Outcome, Readable, RoleName
from leto.raft.events import CommandsProposed, Proposal, ReadRequested
from leto_sim.checkers.liveness import has_converged
from leto_sim.checkers.memory import IdleMemoryCheck, make_idle_check
from leto_sim.node_level.process import OutcomeListener, Process, ignore_outcome
from leto_sim.node_level.run import CoreSystem
from leto_sim.workloads import Propose
from leto_sim.world.randomness import stream

_CALLS_BEFORE_TIMEOUT: Final = 400  # most waits are shorter, and need not watch the progress


class WalkedCluster(CoreSystem):
    """A simulated Raft cluster whose requests and faults come from a randomized test's steps."""

    def propose_random_commands(
        self, process: Process, rng: Random, listener: OutcomeListener, *, is_reckless: bool = False
    ) -> None:
        """Propose a batch of the workload's commands, and pass each outcome to `listener`.

        If `is_reckless`, also randomize the request's options, which may get it rejected: whether
        the commands may enlarge the state (`may_grow`), the term in which they must be appended (0
        for any), and the nodes that wait for their results (`awaited_by`).
        """
        cluster, workload = self.cluster, self.under_test.workload
        proposals = tuple(
            Proposal(request_id := cluster.new_request_id(), workload.encode(request, request_id))
            for request in workload.draw(rng, cluster.scenario.client_profile)
            if isinstance(request, Propose)
        )
        listeners = dict.fromkeys([proposal.request_id for proposal in proposals], listener)
        event, term = CommandsProposed(proposals), process.status.current_term
        if is_reckless:
            event.may_grow = bool(rng.randrange(4))
            event.term = rng.choice((0, 0, 0, 0, term, term, term, max(term - 1, 0)))
            event.awaited_by = tuple(host.node_id for host in cluster.hosts if not rng.randrange(4))
        if proposals:
            process.request(event, listeners)

    def wait_until(self, is_reached: Callable[[], bool], failure_text: str) -> None:
        """Run the simulation until `is_reached()`, or fail with `failure_text` if it times out.

        Unlike `run_until`, this at first tests the condition after every scheduled callback.
        """
        for _ in range(_CALLS_BEFORE_TIMEOUT):
            if is_reached():
                return
            self.scheduler.step()
        self.run_until(is_reached, failure_text)

    def finish_walk(self, *, watches: bool) -> None:
        """Heal all faults, and fail unless the cluster commits, converges, reads and compacts.

        If `watches` is true, also run the longer checks of liveness and of idle memory use.

        First cancel any pending loss of quorum, and sometimes heal only a bare quorum, which must
        commit a write by itself.
        """
        rng, cluster = stream(self.scenario.seed, "ending"), self.cluster
        self.operator.lose_quorum(())
        if not self.operator.is_recovering and (quorum := self._choose_quorum(rng)):
            self._healed_quorum = quorum
            self.nemesis.heal_quorum(quorum, rng)
            self._require_committed_write(rng)
            self._healed_quorum = ()
        self.nemesis.heal_all()
        self.wait_until(lambda: not self.operator.is_recovering, "the survivors do not recover")
        if cluster.scenario.config.hand_back_after_us:
            self.wait_until(
                self._leads_with_highest_priority, "the leadership is not transferred back"
            )
        self._require_committed_write(rng)
        self.wait_until(self._are_clients_answered, "requests are not answered")
        self.wait_until(
            lambda: has_converged(cluster.leader, cluster.live_processes),
            "the members do not converge",
        )
        self._require_served_read(rng.choice(self._members() or cluster.running))
        self.wait_until(self._have_members_compacted, "the members do not compact their logs")
        for process in self._members():
            index, content = process.machine_runner.last_applied, process.machine.snapshot()
            cluster.checker_set.safety.check_content(process, index, content)
        self._invariants.check_all()
        if watches:
            self._check_liveness()
            self._check_idle_memory()

    def _leads_with_highest_priority(self) -> bool:
        """Return whether there is a leader, and no running voter has a higher priority."""
        leader = self.cluster.leader
        if leader is None:
            return False
        running_ids = [process.node_id for process in self.cluster.live_processes]
        priorities = {
            member.node_id: member.priority
            for member in leader.status.configuration.members
            if member.is_voter and member.node_id in running_ids
        }
        return priorities.get(leader.node_id) == max(priorities.values(), default=0)

    def _require_committed_write(self, rng: Random) -> None:
        """Fail the test unless a write commits, retrying at every leader once per heartbeat.

        At random, send reads along with the writes; their outcomes are ignored.
        """
        cluster, next_retry_at, also_reads = self.cluster, 0, rng.randrange(2)
        outcomes: list[Outcome | None] = []

        def retry_until_committed() -> bool:
            """Propose more writes if a retry is due, and return whether one has been committed."""
            nonlocal next_retry_at
            if self.scheduler.now >= next_retry_at and cluster.leader is not None:
                next_retry_at = self.scheduler.now + cluster.scenario.config.heartbeat_interval_us
                for process in cluster.running:
                    if process.status.role is RoleName.LEADER:
                        self.propose_random_commands(process, rng, outcomes.append)
                        if also_reads:
                            read_id = cluster.new_request_id()
                            process.request(ReadRequested(read_id), {read_id: ignore_outcome})
            has_committed = Committed in map(type, outcomes)
            outcomes.clear()
            return has_committed

        self.wait_until(retry_until_committed, "no write is committed")

    def _require_served_read(self, process: Process) -> None:
        """Fail unless the node serves a read or leaves the cluster; retry rejected reads."""
        outcomes: list[Outcome | None] = []

        def retry_until_served() -> bool:
            """Return whether the wait is over. Send another read if no request is outstanding."""
            if outcomes and type(outcomes.pop()) is Readable:
                return True
            if not self.cluster.checker_set.requests.open_requests and not outcomes:
                request_id = self.cluster.new_request_id()
                process.request(ReadRequested(request_id), {request_id: outcomes.append})
            return self.cluster.leader is not None and process not in self._members()

        self.wait_until(retry_until_served, f"{process.name} serves no read")

    def _have_members_compacted(self) -> bool:
        """Return whether each member has deleted the entries that its snapshot replaces."""
        disks = [process.durable_state for process in self._members()]
        return all(
            disk.snapshot is None or disk.log.before_log >= disk.snapshot.before_log
            for disk in disks
        )

    def _members(self) -> list[Process]:
        """Return the running nodes that belong to the leader's configuration."""
        leader = self.cluster.leader
        return [
            process
            for process in self.cluster.running
            if leader is not None and leader.status.configuration.member(process.node_id)
        ]

    def _await_catch_up(self) -> bool:
        """Skip the base class's wait for lagging nodes: all members have already converged."""
        return True

    def _make_idle_check(self) -> IdleMemoryCheck:
        """Return the check that idle members keep no excess memory."""
        return make_idle_check(self._members)

    def _check_memory_periodically(self, check_count: int) -> None:
        """Reschedule this callback without checking memory, which a short test cannot exhaust.

        The override only keeps the scheduler's queue from running empty. `check_count` is unused,
        and merely passed on.
        """
        interval_us = self.scenario.config.election_timeout_max_us
        self.scheduler.after(interval_us, self._check_memory_periodically, check_count)
