"""The Raft settings with which `replicate` starts a node."""

import copy
import pickle

import attrs
import pytest

from leto.raft import Config
from leto.server.settings import DEFAULT_RAFT_CONFIG
from leto_adapters.replicated.hosting.arguments import DISK_RAFT_CONFIG, _build_raft_config
from tests.support.machines import Adder


def effective(config, *, is_on_disk=False):
    return _build_raft_config(Adder(), config, is_on_disk=is_on_disk)


@pytest.mark.parametrize("is_on_disk", [False, True])
@pytest.mark.parametrize(
    "config",
    [
        Config(hand_back_after_us=5),
        attrs.evolve(Config(), hand_back_after_us=5),
        copy.deepcopy(Config(hand_back_after_us=5)),
        pickle.loads(pickle.dumps(Config(hand_back_after_us=5))),
    ],
)
def test_changing_one_setting_keeps_the_other_defaults(config, is_on_disk):
    expected = attrs.evolve(effective(None, is_on_disk=is_on_disk), hand_back_after_us=5)

    assert expected == effective(config, is_on_disk=is_on_disk)


@pytest.mark.parametrize("is_on_disk", [False, True])
def test_without_a_config_every_default_of_the_server_applies(is_on_disk):
    defaults = DISK_RAFT_CONFIG if is_on_disk else DEFAULT_RAFT_CONFIG

    expected = attrs.evolve(defaults, snapshots_on_demand=is_on_disk, has_initial_state=True)

    assert expected == effective(None, is_on_disk=is_on_disk)


def test_a_setting_can_be_set_to_the_default_of_the_core():
    config = effective(Config(commit_delay_us=0, snapshot_amplification_max=0))

    assert (0, 0) == (config.commit_delay_us, config.snapshot_amplification_max)
