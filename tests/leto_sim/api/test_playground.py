"""The servers behind the page, without a browser."""

import json
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from leto_sim.api.playground import Playground
from tools.playground.build import PACKAGES


def wait(playground):
    playground.advance(playground.now_us + 5_000_000, steps_max=100_000)


@pytest.mark.extended
def test_the_servers_need_only_the_packages_that_the_page_loads(tmp_path):
    for spec in map(find_spec, PACKAGES):
        path = Path(spec.origin).parent if spec.submodule_search_locations else Path(spec.origin)
        (tmp_path / path.name).symlink_to(path)
    program = "from leto_sim.api.playground import Playground; print(Playground().state())"

    # -S and -E hide all installed packages.
    state = subprocess.check_output([sys.executable, "-SEc", program], cwd=tmp_path)

    assert 3 == len(json.loads(state)["nodes"])


@pytest.mark.extended
def test_a_value_survives_the_leader_and_a_link_repeats_the_visit():
    visit = Playground()
    wait(visit)
    leader = visit.leader.name
    visit.do(("type", leader, "set greeting hello"))
    wait(visit)
    visit.do(("kill", leader))
    wait(visit)
    visit.do(("type", visit.leader.name, "get greeting"))
    wait(visit)

    again = Playground()
    list(again.replay(json.loads(visit.link())))
    wait(again)

    assert leader != visit.leader.name == again.leader.name
    assert [True, True] == [r'"\"hello\""' in one.state() for one in (visit, again)]


@pytest.mark.extended
def test_random_faults_violate_a_property_only_with_the_planted_bug():
    visit = Playground(seed=5)
    visit.do(("toggle faults",))
    visit.advance(visit.now_us + 15_000_000, steps_max=100_000)
    assert not visit.has_failed

    visit.do(("plant bug",))
    visit.advance(visit.now_us + 300_000_000, steps_max=1_000_000)

    violated_property, _ = json.loads(visit.state())["violation"]
    assert "a vote goes only to a candidate whose log is up to date" == violated_property


def test_the_state_shows_a_partition_a_command_and_an_election():
    visit = Playground()
    leader = visit.leader.name
    visit.do(("cut off", leader))
    visit.do(("type", leader, "set color red"))
    wait(visit)

    state = json.loads(visit.state())

    [entries] = [node["entries"] for node in state["nodes"] if node["name"] == leader]
    assert "set color red" == entries[-1][2]
    assert 4 == len(state["cuts"])
    assert (
        f"{visit.leader.name} has the votes of a majority, and leads term 2." in state["sentences"]
    )
