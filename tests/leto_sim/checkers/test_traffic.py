"""The bound on a leader's traffic allows rare offers of a snapshot to a full follower."""

from types import SimpleNamespace

import pytest

from leto.raft import Config
from leto.raft.actions import Send
from leto.raft.messages import NO_SPACE, AppendEntriesResponse, InstallSnapshot
from leto_sim import PropertyViolated
from leto_sim.checkers.traffic import TrafficChecker

CONFIG = Config()
LEADER, FOLLOWER = (SimpleNamespace(name=f"n{number}", node_id=number) for number in (1, 2))


def send_first_chunks(conflict, interval_us):
    clock = SimpleNamespace(now=0)
    checker = TrafficChecker(CONFIG, 0, lambda: clock.now)
    data = bytes(CONFIG.snapshot_chunk_bytes)
    chunk = InstallSnapshot(term=1, transfer=1, snapshot=None, offset=0, data=data)
    response = AppendEntriesResponse(term=1, round=1, match_index=0, conflict=conflict)
    for _ in range(1000):
        clock.now += interval_us
        checker.on_send(FOLLOWER, Send(to=LEADER.node_id, message=response))
        checker.on_send(LEADER, Send(to=FOLLOWER.node_id, message=chunk))


def test_only_a_full_follower_may_get_a_first_chunk_in_each_election_timeout():
    send_first_chunks(NO_SPACE, CONFIG.election_timeout_min_us)

    with pytest.raises(PropertyViolated, match="has stored 0"):
        send_first_chunks(NO_SPACE, CONFIG.election_timeout_min_us // 2)
    with pytest.raises(PropertyViolated, match="has stored 0"):
        send_first_chunks(None, CONFIG.election_timeout_min_us)
