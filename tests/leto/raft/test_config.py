"""The settings of a node."""

import attrs
import pytest

from leto.raft.config import Config
from leto.raft.errors import InvalidConfig, LetoError


@pytest.mark.parametrize(
    "name", [name for name, value in attrs.asdict(Config()).items() if type(value) is int]
)
def test_a_setting_that_makes_no_sense_is_named(name):
    too_small = (
        -1
        if name.startswith(
            ("trailing", "commit_delay", "log_memory", "hand_back", "snapshot_amplification")
        )
        else 0
    )

    with pytest.raises(InvalidConfig, match=f"{name} must be at least .*: {too_small}"):
        Config(**{name: too_small})


def test_nothing_may_be_kept_behind_a_snapshot():
    assert 0 == Config(trailing_entries=0, trailing_bytes=0).trailing_bytes


def test_election_timeouts_differ():
    with pytest.raises(LetoError, match=r"election_timeout_max_us \(1000000\) must exceed"):
        Config(election_timeout_max_us=1_000_000)


@pytest.mark.parametrize("value", [1.5, True, "1000", None])
@pytest.mark.parametrize("name", ["heartbeat_interval_us", "trailing_entries"])
def test_a_setting_is_a_whole_number(name, value):
    with pytest.raises(InvalidConfig, match=f"{name} must be an int: {value!r}"):
        Config(**{name: value})


def test_everything_that_is_wrong_is_said_at_once():
    with pytest.raises(InvalidConfig) as refused:
        Config(append_bytes_max=0, snapshot_chunk_bytes=-5, apply_bytes_max=0.5)

    assert [
        "append_bytes_max must be at least 1: 0",
        "apply_bytes_max must be an int: 0.5",
        "snapshot_chunk_bytes must be at least 1: -5",
    ] == str(refused.value).split("; ")
