"""The rules by which slow disks slow a cluster down, and do not stop it.

A leader applies an entry only once it has stored the entry itself, so its disk sets the pace. But
another leader helps only if that node's disk is faster. A node is *behind* while it has not stored
an entry that is committed. For each follower, the leader adds up how much longer it has been behind
than that follower, and forgives a tenth of the elapsed time. When this *lead* reaches an election
timeout, the leader transfers its leadership. It makes no difference whether the time comes from
many slow syncs or from a few stalls, and the delays of equally bad disks mostly cancel out.

A leader whose disk hangs for an election timeout hands over too, and steps down because a transfer
can fail. Beside a slow majority, such a write may be bad luck, so the leader waits until a follower
could time out. It holds its messages back meanwhile: if the disk does not recover, the followers'
election timers have then been running as if it had stepped down at once.

An election needs two syncs in a row, of the candidate and of the voter. Its timeouts therefore grow
by the time that those have taken. Leases and the timeout for a silent leader never change.
"""

from typing import Final

from leto.raft.progress import Progress
from leto.raft.roles import Leader, LeaderDisk
from leto.raft.state import State
from leto.raft.types import Micros

_SLOW_WRITES_PER_TIMEOUT: Final = 5  # a write is slow if fewer fit into an election timeout
_EXTRA_TIMEOUTS_MAX: Final = 10
_JITTER_US: Final = 1_000  # a thread's scheduling can delay any write by so much
_FORGIVEN_PERCENT: Final = 10
_RETRY_DOUBLINGS_MAX: Final = 6
# Where a majority of the disks is slow, single syncs say little. These are multiples of its time.
_LEAD_SYNCS: Final = 16
_HUNG_SYNCS: Final = 5
_MEMORY_TIMEOUTS: Final = 30  # the time constant with which a slow majority is forgotten


def is_slow(state: State, write_us: Micros) -> bool:
    """Return whether a write that takes this long matters to the timing of the protocol."""
    return write_us * _SLOW_WRITES_PER_TIMEOUT > state.config.election_timeout_min_us


def extra_election_us(state: State) -> Micros:
    """Return how much longer an election may take, once this node's own vote is durable."""
    slowest_us = max(state.write_queue.last_write_us, state.late_vote_us)
    extra_max_us = _EXTRA_TIMEOUTS_MAX * state.config.election_timeout_min_us
    return min(2 * slowest_us, extra_max_us) if is_slow(state, slowest_us) else 0


def time_own_disk(state: State, leader: Leader) -> None:
    """Add up the time in which the leader is behind. This runs whenever that may have changed."""
    disk, now = leader.disk, state.now
    if disk.behind_since is not None:
        disk.behind_us += max(0, now - max(disk.timed_at, disk.behind_since + _JITTER_US))
        disk.timed_at = now
    if state.write_queue.durable_index >= state.commit_index:
        disk.behind_since = None
    elif disk.behind_since is None:
        disk.behind_since = disk.timed_at = now


def update_leads(state: State, leader: Leader) -> None:
    """Update each follower's lead, and the speed of the majority. This runs at each heartbeat.

    The followers are only sampled, which costs nothing on the path of a write.
    """
    disk, step_us = leader.disk, state.config.heartbeat_interval_us
    time_own_disk(state, leader)
    # If this heartbeat is late, the process was paused or busy, which is not the disk's fault.
    gain_us = min(disk.behind_us, step_us) - step_us * _FORGIVEN_PERCENT // 100
    disk.behind_us = 0
    for progress in leader.progress.values():
        loss_us = step_us if progress.match_index < state.commit_index else 0
        lead_us = max(0, progress.lead_us + gain_us - loss_us)
        progress.lead_us = min(lead_us, _required_lead_us(state, leader, progress))
    _time_majority(state, disk)


def _time_majority(state: State, disk: LeaderDisk) -> None:
    """Let `majority_us` decay, and raise it while an entry is neither stored here nor committed."""
    queue, config = state.write_queue, state.config
    step_us, timeout_us = config.heartbeat_interval_us, config.election_timeout_min_us
    disk.majority_us -= disk.majority_us * step_us // (_MEMORY_TIMEOUTS * timeout_us)
    if not state.commit_index <= queue.durable_index < state.log.last.index:
        return
    if disk.slow_index != queue.durable_index + 1:
        # One entry adds so little that a single common stall never delays a later step-down.
        disk.slow_index = queue.durable_index + 1
        disk.majority_max_us = min(disk.majority_us + timeout_us // _HUNG_SYNCS, timeout_us // 2)
    disk.majority_us = max(disk.majority_us, min(queue.pending_us(state.now), disk.majority_max_us))


def find_faster_followers(state: State, leader: Leader, eligible: list[Progress]) -> list[Progress]:
    """Return those of the `eligible` followers that should take over; none if the disk keeps up."""
    if not any(each.lead_us >= _required_lead_us(state, leader, each) for each in eligible):
        return []
    # Equally fast followers get there at slightly different times, which must not matter.
    return [each for each in eligible if 2 * each.lead_us >= _required_lead_us(state, leader, each)]


def _required_lead_us(state: State, leader: Leader, progress: Progress) -> Micros:
    """Return the lead at which a follower takes over. It doubles with each failed attempt."""
    lead_us = max(state.config.election_timeout_min_us, _LEAD_SYNCS * leader.disk.majority_us)
    return lead_us << min(progress.failed_transfer_count, _RETRY_DOUBLINGS_MAX)


def has_hung_alone(state: State, leader: Leader) -> bool:
    """Return whether the oldest write has taken an election timeout, and twice the commit's time.

    Without entries there is nothing to compare, so the disk's own recent speed decides.
    """
    queue, disk, timeout_us = state.write_queue, leader.disk, state.config.election_timeout_min_us
    pending_us = queue.pending_us(state.now)
    if pending_us <= timeout_us:
        return False
    if disk.behind_since is not None:
        return 2 * (state.now - disk.behind_since) > pending_us
    is_own_quorum = state.configuration.has_quorum(lambda node_id: node_id == state.node_id)
    has_stored_log = queue.durable_index == state.log.last.index
    return has_stored_log and state.disk_has_hung and not is_own_quorum


def may_be_bad_luck(state: State, leader: Leader) -> bool:
    """Return whether to wait for a hung write, because the majority has been slow too."""
    config = state.config
    # The last heartbeat may have left one interval before the timeout, and the next check is one
    # interval away.
    wait_max_us = 2 * (config.election_timeout_min_us - config.heartbeat_interval_us)
    wait_us = min(_HUNG_SYNCS * leader.disk.majority_us, wait_max_us)
    return state.write_queue.pending_us(state.now) <= wait_us
