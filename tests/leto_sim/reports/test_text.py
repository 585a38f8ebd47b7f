"""A run and its nodes on a screen of 80 columns."""

import attrs

from leto_sim.reports.text import COLUMNS, render
from leto_sim.systems.cores.system import CoreSystem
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
        assert len(lines) <= 36  # with the legend
        assert max(map(len, lines)) <= COLUMNS


def test_a_violation_names_the_last_fault_and_the_last_one_on_its_node():
    faults = tuple(
        TraceLine(event=event, time_us=event * 1_000, state_labels=(), text=f"* {text}")
        for event, text in [(7, "Crash(victim=id1)"), (900, "Pause(victim=id12)")]
    )
    violation = attrs.evolve(VIOLATION, evidence=Evidence(faults=faults))

    report = " ".join(render(attrs.evolve(BROKEN, violation=violation)).split())

    assert "The last fault was Pause(victim=id12) at event 900, 335 ms earlier." in report
    assert "The last one involving id1 was Crash(victim=id1) at event 7, 1228 ms earlier." in report


def test_the_legend_explains_only_the_notation_that_the_report_uses():
    report = " ".join(render(BROKEN).split())

    assert (
        "legend L3 = leader in term 3, f = follower, z = paused, x = down,"
        " id1 < id2 = id1 receives from id2, t3 = term 3 seed 5"
    ) in report


def test_each_node_has_a_lane_and_each_event_its_steps_below_it():
    lines = render(BROKEN).splitlines()

    row = lines.index("    39    58.500  L3   zf3  x    id1 < id2 appended t3 up to 39")
    assert " event        ms  id1  id2  id3  what" in lines
    assert "                                 . commit advanced: commit_index=39" == lines[row + 1]


def test_a_node_tells_what_it_believes_and_what_its_disk_holds():
    run = CoreSystem(attrs.evolve(QUIET, nodes=2))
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
