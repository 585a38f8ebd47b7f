"""The servers behind the page, without a browser."""

import json

from leto_sim.api.playground import Playground


def wait(playground):
    playground.advance(playground.now_us + 5_000_000, steps_max=100_000)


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
