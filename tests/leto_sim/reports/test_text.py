"""A run and its nodes on a screen of 80 columns."""

import attrs

from leto_sim.node_level.run import NodeLevelRun
from leto_sim.reports.text import COLUMNS, render
from leto_sim.world.result import Evidence, RunResult, TraceLine, Violation
from tests.support.sims import QUIET, elect, pass_time

GREEN = RunResult(
    seed=5,
    level="node",
    events=1_000,
    virtual_time_us=1_234_567,
    elections=2,
    commits=30,
    digest="0123456789abcdef",
)
LINES = tuple(
    TraceLine(
        event=number,
        time_us=number * 1_500,
        state_labels=(("id1", "L3"), ("id2", "zf3"), ("id3", "x")),
        text=f"id1 < id2 appended t3 up to {number}",
        steps=("commit advanced: commit_index=39",) if number == 39 else (),
    )
    for number in range(40)
)
VIOLATION = Violation(
    property_name="log matching",
    explanation="two different entries " + "and so on " * 90,
    event=1_000,
    time_us=1_234_567,
    node="id1",
)
BROKEN = attrs.evolve(GREEN, violation=VIOLATION, last_events=LINES)


def test_a_green_run_is_five_lines():
    assert [
        "seed 5, node level: every property holds",
        "events      1000 in 1.235 virtual seconds",
        "elections   2",
        "commits     30",
        "digest      0123456789abcdef",
    ] == render(GREEN, "replay it").splitlines()


def test_a_violation_fits_one_screen_whatever_clients_saw():
    evidence = Evidence(lines=("3 of them show it", *["   1  c1  read -> 3  |--|" + "-" * 90] * 10))
    explained = attrs.evolve(BROKEN, violation=attrs.evolve(VIOLATION, evidence=evidence))

    for broken in (BROKEN, explained):
        lines = render(broken, "replay it", "view it", shrink="shrink it").splitlines()

        assert "VIOLATED: log matching (event 1000, on id1)" == lines[0]
        assert ["replay      replay it", "view        view it", "shrink      shrink it"] == lines[
            -3:
        ]
        assert len(lines) <= 32
        assert max(map(len, lines)) <= COLUMNS


def test_each_node_has_a_lane_and_each_event_its_steps_below_it():
    lines = render(BROKEN).splitlines()

    row = lines.index("    39    58.500  L3   zf3  x    id1 < id2 appended t3 up to 39")
    assert " event        ms  id1  id2  id3  what" in lines
    assert "                                 . commit advanced: commit_index=39" == lines[row + 1]


def test_a_node_tells_what_it_believes_and_what_its_disk_holds():
    run = NodeLevelRun(attrs.evolve(QUIET, nodes=2))
    leader = elect(run.cluster)
    pass_time(run.cluster, 5_000)
    down = next(host for host in run.cluster.hosts if host.process is not leader)
    run.cluster.crash(down)

    lines, standings = run.describe_nodes()[leader.name], run.node_summaries()

    assert f"term           1, voted for {leader.name}, leader {leader.name}" == lines[1]
    assert "  1@1          applied     no-op" in lines
    assert "               log 1@1 to 1@1" == lines[-2]
    assert "down" == run.describe_nodes()[down.name][0]
    assert {((0, ((1, 1),)), 1), ((0, ()), 0)} == {(one.log, one.term) for one in standings}
    assert {(0, ((1, 1),))} == {one.on_disk for one in standings}
