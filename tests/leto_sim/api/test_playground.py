"""The servers behind the page, without a browser."""

import json
import shutil
import socket
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from leto.resp import RESP3, Double, MapReply, SetReply, Verbatim, encode_reply
from leto_sim.api.playground import Playground
from leto_sim.api.playground.terminal import format_like_redis_cli
from tools.playground.build import PACKAGES


def wait(playground):
    playground.advance(5_000_000, steps_max=100_000)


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
    list(again.replay(json.loads(visit.link()), visit.step_count))

    assert visit.now_us == again.now_us
    assert leader != visit.leader.name == again.leader.name
    assert [True, True] == [r'"\"hello\""' in one.state() for one in (visit, again)]


@pytest.mark.extended
def test_random_faults_violate_a_property_only_with_the_planted_bug():
    visit = Playground(seed=5)
    visit.do(("toggle faults",))
    visit.advance(15_000_000, steps_max=100_000)
    assert json.loads(visit.state())["violation"] is None

    visit.do(("plant bug",))
    visit.advance(300_000_000, steps_max=1_000_000)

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


def sentences_after(visit, *action):
    visit.do(action)
    wait(visit)
    return json.loads(visit.state())["sentences"]


@pytest.mark.extended
def test_an_action_that_is_not_possible_says_why_and_is_not_recorded():
    visit = Playground()
    removal = sentences_after(visit, "remove", "id3")

    refusals = [sentences_after(visit, *action) for action in (("start", "id3"), ("remove", "id2"))]

    assert "id3 has left the cluster." in removal
    assert "id3 has crashed." not in removal
    assert [
        ["id3 is not in the cluster."],
        ["id2 stays, because the others would be no majority without it."],
    ] == refusals
    assert [("remove", "id3")] == [action for _, action in visit.actions]


def test_an_action_without_a_visible_effect_says_what_it_does():
    visit = Playground()
    away, other = [node.name for node in visit.nodes if node.name != visit.leader.name]
    for action in ("slow disk", away), ("snapshot", other), ("kill", away), ("remove", other):
        visit.do(action)

    story = " ".join(json.loads(visit.state())["sentences"])

    assert f"The disk of {away} stalls for 5 seconds" in story
    assert f"{other} saves a snapshot" in story
    assert f"The removal of {other} waits" in story
    assert f"Missing: {away}." in story


def test_a_server_that_is_cut_off_has_no_link_to_a_new_one():
    visit = Playground()
    away = next(node.name for node in visit.nodes if node.name != visit.leader.name)
    visit.do(("cut off", away))

    visit.do(("add",))

    assert [away, "id4"] in json.loads(visit.state())["cuts"]
    visit.do(("reconnect", away))
    assert [] == json.loads(visit.state())["cuts"]


def test_the_files_end_with_the_last_write():
    visit = Playground()
    visit.do(("type", visit.leader.name, "set greeting hello"))
    visit.advance(200_000, steps_max=100_000)

    tails = [bytes.fromhex(tail) for _, _, tail in json.loads(visit.files(visit.leader.name))]

    assert any(b"hello" in tail for tail in tails)


@pytest.mark.extended
@pytest.mark.parametrize("kill_after_us", [0, 1_234_000])
def test_slow_motion_shows_a_candidate_for_a_second_or_more(kill_after_us):
    visit = Playground()
    visit.advance(kill_after_us, steps_max=100_000)
    visit.do(("kill", visit.leader.name))
    roles = []

    for _ in range(100):  # as the page does, for each report in four seconds
        visit.advance(16_000, steps_max=1_000, busy_slowdown=250)
        roles += [node["role"] for node in json.loads(visit.state())["nodes"]]

    assert roles.count("candidate") >= 25


@pytest.mark.extended
@pytest.mark.skipif(not shutil.which("redis-cli"), reason="needs redis-cli")
@pytest.mark.parametrize(
    "reply",
    [
        b'a\n\t"\\\xc3\xa9\x00',
        Double(1.5),
        Verbatim(b"one line"),
        MapReply(((b"a", 1), (b"b", (b"c", None)))),
        MapReply(()),
        SetReply((b"a", 1)),
        SetReply(()),
        tuple(range(10)),
    ],
)
def test_a_reply_looks_as_in_redis_cli(reply):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = str(server.getsockname()[1])
        with (
            subprocess.Popen(
                ["redis-cli", "-p", port, "--no-raw", "GET", "a"], stdout=subprocess.PIPE, text=True
            ) as cli,
            server.accept()[0] as connection,
        ):
            connection.recv(100)
            connection.sendall(encode_reply(reply, RESP3))
            printed, _ = cli.communicate()

    assert printed.splitlines() == format_like_redis_cli(reply).splitlines()
