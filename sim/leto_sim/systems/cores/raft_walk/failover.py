"""A failover in a healthy cluster, in which one follower is far behind in applying its log.

If that follower were elected, it could serve nothing until it had caught up. Under other faults, it
may be the only node that can win, so the rule can be checked only after all faults have ended.
"""

from random import Random
from typing import Final

from leto_sim import faults
from leto_sim.systems.cores.system import CoreSystem
from leto_sim.world.result import PropertyViolated

READY_NODE_ELECTED: Final = "elections prefer nodes that have applied their log"
_VOTERS: Final = 3  # with more, the ready nodes could split the vote
_STALL_TIMEOUTS: Final = 10  # in election timeouts


def check_failover(system: CoreSystem, rng: Random) -> None:
    """Stall a follower's state machine, commit a write, and crash the leader.

    Do nothing unless the settled cluster can fail over at once: it has three equal voters, no
    leases, and nodes that notice a crash.
    """
    cluster, nemesis, leader = system.cluster, system.nemesis, system.cluster.leader
    processes = system.member_processes()
    if (
        leader is None
        or len(processes) != _VOTERS
        or not cluster.scenario.notifies_peers_of_crashes
    ):
        return
    configuration = leader.status.configuration
    ranks = {(member.is_voter, member.priority) for member in configuration.members}
    if len(ranks) > 1 or len(configuration.members) != _VOTERS or configuration.lease_us:
        return
    slow, ready = rng.sample([process for process in processes if process is not leader], 2)
    link = leader.status.node_id, ready.status.node_id
    victim = [host.name for host in nemesis.machines].index(slow.name)
    config = cluster.scenario.config
    stall_us = _STALL_TIMEOUTS * config.election_timeout_max_us
    nemesis.log_and_inject(faults.StallMachine(victim, stall_us))
    system.await_progress()
    system.run_until(
        lambda: (
            cluster.leader is not leader
            or ready.status.last_applied == slow.status.commit_index == leader.status.last_log.index
        ),
        "the followers do not learn of a commit",
    )
    # The notice of a crash arrives after the last message, which an earlier fault may have delayed.
    notice_at = cluster.network.last_arrival_at(link)
    is_noticed_late = notice_at - system.scheduler.now > config.election_timeout_min_us // 2
    if cluster.leader is leader:
        nemesis.log_and_inject(faults.Kill(faults.LEADER, stall_us))
        system.run_until(lambda: cluster.leader is not None, "no node is elected")
        is_slow_elected = cluster.leader is slow and not is_noticed_late
        if is_slow_elected and slow.status.last_applied < ready.status.last_applied:
            explanation = f"{slow.name} is elected with committed entries to apply, although {ready.name} has applied all of them"
            raise PropertyViolated(READY_NODE_ELECTED, explanation, node=slow.name)
    nemesis.heal_all()
    system.settle()
