"""The figures, from results that have the benchmarks' own types and pass through their JSON."""

import json
from collections import Counter
from xml.etree import ElementTree as ET

import attrs
import pytest

from benchmarks.faults import clients
from benchmarks.figures.installation import ROOT
from benchmarks.figures.pages import IMAGES, PAGES, write_pages
from benchmarks.figures.parts import COMMANDS, COMPILED, DATABASE_CASES, PLAIN
from benchmarks.figures.sections import Header, draw_charts, format_sections
from benchmarks.speed import (
    commands,
    database_peers,
    gaps,
    hosts,
    memory,
    replicated_calls,
    restart,
    search,
    sessions,
    throughput,
    workloads,
)
from benchmarks.support.processes import Failure
from benchmarks.support.report import REDIS, as_document
from tests.support.services import SERVICES

HEADER = Header(
    version="1.2.3",
    commit="0123abcd",
    date="2030-01-02",
    machine="2 cores",
    peers={"etcd": "3.4", "frontrun": "0.7"},
)
BUGS = list(search.REAL_BUGS)


def as_json(result):
    return json.loads(as_document(result))


def throughput_result():
    rates = {"Leto": [100, 300, 200], REDIS: [1000, 600, 800], "etcd": [50, 50, 50]}
    rates[throughput.ONE_KEY] = [150, 250, 350]
    samples = {"Leto": throughput.Sample(requests_per_s=200, p50_ms=1, p99_ms=2)}
    comparisons = [
        throughput.Comparison(command=command, load=load, samples=samples, rates=rates)
        for load in throughput.LOADS
        for command in throughput.COMMANDS
    ]
    return throughput.Throughput(comparisons=tuple(comparisons), rounds=3, fdatasync_ms=0.25)


def commands_result():
    costs = [workloads.Cost(processor_us=9, user_us=5, operations_per_s=100, log_entries=1)]
    rounds = {label: dict.fromkeys((COMPILED, PLAIN, REDIS), costs) for label in COMMANDS}
    return commands.Costs(rounds=rounds, round_count=1, memory_use=None)


def memory_result():
    sizes = {"string": 200}
    server = memory.ServerMemory(
        empty_bytes=1, warm_bytes=2, bytes_per_key=sizes, counted_bytes_per_key=sizes
    )
    return memory.Memory(servers={"Leto": server, REDIS: server})


def clients_result():
    errors = {fault: Counter({"closed": 2}) for fault in clients.FAULTS}
    gaps_s = dict.fromkeys(clients.FAULTS, 0.5)
    seen = clients.Seen(errors=errors, gaps_s=gaps_s, acknowledged=9, lost=0, twice=1)
    return clients.Survey(times=1, seen={"redis-py": seen})


def sessions_result():
    leto = {
        sessions.COMPARISON: sessions.Timing(took_s=3, longest_wait_s=0.02),
        sessions.RESTART: sessions.Timing(took_s=4, longest_wait_s=None),
    }
    redis = {sessions.RESTART: sessions.Timing(took_s=2, longest_wait_s=None)}
    return sessions.Sessions(count=9, leto=leto, redis=redis)


@pytest.fixture
def results():
    database_run = {"Leto": 100, database_peers.FILE: 4000, database_peers.POSTGRES: 400}
    times = [replicated_calls.Times(name, [1], [1e-4]) for name in replicated_calls.LIBRARIES]
    speeds = tuple((program, 5.0) for program in ("project", *SERVICES))
    results = {
        "throughput": throughput_result(),
        "commands": commands_result(),
        "memory": memory_result(),
        "gaps": gaps.Gaps(gaps_s={loss: {"Leto": [0.04], "etcd": [1.2]} for loss in gaps.SIGNALS}),
        "clients": clients_result(),
        "sessions": sessions_result(),
        "restart": restart.Restarts(
            times_s={"9 jobs: a restart": {"Leto": [2, 9, 4], REDIS: [1, 3, 4]}}, load=0.5
        ),
        "database_peers": database_peers.Outcome({case: [database_run] for case in DATABASE_CASES}),
        "replicated_calls": replicated_calls.Comparison(times),
        "hosts": hosts.Speeds(speeds=speeds, project_runs=1, peaks_mb=(1, 1)),
        "search": search.Comparison((search.Search("Leto", BUGS[0], "passes", "passes", 1, 1),), 0),
    }
    return {name: as_json(result) for name, result in results.items()}


def test_a_ratio_compares_each_round_with_the_same_round_of_the_peer(results):
    sections = format_sections(HEADER, results)

    # 100 / 1000, 300 / 600 and 200 / 800
    assert "| SET, 50 clients | 200 | 0.25 (0.10 to 0.50) |" in sections["throughput"]
    assert "| one redis-server that syncs every write | 0.25× |" in sections["summary"]


def test_etcd_is_compared_only_with_the_run_that_has_its_key(results):
    assert "| 5.00 (3.00 to 7.00) |" in format_sections(HEADER, results)["throughput"]
    assert "etcd" not in draw_charts(results)["throughput.svg"]


def test_the_tools_are_compared_with_one_budget_on_the_bugs_that_all_can_run(results):
    searches = [
        search.Search("Leto", "rx_zip", "fails", "passes", 2, 1),
        search.Search("check_class", "rx_zip", "fails", "passes", 0.1, 1),
        search.Search("frontrun", "rx_zip", "fails", "fails", 1, 1),
        search.Search("stress", "rx_zip", "fails", "limit", 0.5, 1),
        search.Search("Leto", "rich_progress", "fails", "passes", 5.1, 1),
        search.Search("frontrun", "rich_progress", "gives up", "passes", 1, 1),
        search.Search("stress", "rich_progress", "fails", "limit", 4, 1),
        search.Search("Leto", "waitress_close", "fails", "passes", 1, 30),
        search.Search("check_class", "loguru_enable", "fails", "fails", 1, 1),
    ]
    results["search"] = as_json(search.Comparison(tuple(searches), 0, budget_s=5))

    sections = format_sections(HEADER, results)

    text = sections["search"].replace("\n", " ")
    assert "| `@world.test` | 1 of 2 |  | 0 | 0 |" in text
    assert "| frontrun's default strategy | 0 of 2 |  | 1 | 1 |" in text
    assert "| a stress loop | 2 of 2 | 0.25 | 0 | 0 |" in text
    assert "take up to 30 s" in text
    assert "**3 of 4** bugs, including 1 of 2 that are held out" in text
    assert "False alarms: 1. Missed: [loguru_enable]" in text
    assert "commit `0123abcd` and frontrun 0.7" in text
    assert "finds 3 of 4." in sections["search summary"]


def test_a_higher_ratio_is_better_in_each_row_of_the_readme(results):
    results["gaps"]["gaps_s"]["killed"] = {"Leto": [0.05], "etcd": [1.0]}
    for one in results["replicated_calls"]["times"]:
        one["call_s"] = [1e-4] if one["library"] == "leto" else [2e-4]

    summary = format_sections(HEADER, results)["summary"]

    assert "| Writes of 50 clients | etcd | 5.00× |" in summary
    assert "| Failover after `kill -9` of the leader | etcd | 20× |" in summary
    assert "| PySyncObj | 2.00× |" in summary


def test_long_work_shows_redis_server_only_where_it_has_the_operation(results):
    section = format_sections(HEADER, results)["long work"]

    assert f"| {sessions.COMPARISON} | 3.00 s | 20 ms |  |  |" in section
    assert f"| {sessions.RESTART} | 4.00 s |  | 2.00 s |  |" in section


def test_a_restart_is_compared_with_that_of_redis_server_in_the_same_round(results):
    section = format_sections(HEADER, results)["restarts"]

    # 2 / 1, 9 / 3 and 4 / 4
    assert "| 9 jobs: a restart | 4.00 s | 2.00 (1.00 to 3.00) |" in section
    assert "commit `0123abcd`, at a load average of 0.5" in section


def test_the_figures_name_the_coming_release_and_the_measured_commit(results):
    sections = format_sections(attrs.evolve(HEADER, version="1.2.0.dev0"), results)

    assert "Leto 1.2.0, commit `0123abcd`" in sections["header"]
    assert "Leto 1.2.0 (`0123abcd`)" in sections["summary"]


def test_the_pages_get_every_section_and_show_every_chart(results, tmp_path):
    sections, charts = format_sections(HEADER, results), draw_charts(results)

    write_pages(ROOT, tmp_path, sections, charts)

    text = "".join((tmp_path / page).read_text() for page in PAGES)
    assert [] == [name for name, section in sections.items() if section not in text]
    assert [] == [name for name in charts if f"(../images/{name})" not in text]
    assert all(ET.parse(tmp_path / IMAGES / name).getroot().tag.endswith("svg") for name in charts)


def test_new_figures_leave_nothing_of_the_old_ones_and_keep_the_prose(results, tmp_path):
    sections = format_sections(HEADER, results)
    once, twice = tmp_path / "once", tmp_path / "twice"
    write_pages(ROOT, once, sections, {})
    write_pages(ROOT, twice, dict.fromkeys(sections, "old"), {})

    write_pages(twice, twice, sections, {})

    for page in PAGES:
        assert (once / page).read_text() == (twice / page).read_text()
        assert headings_of(ROOT / page) == headings_of(twice / page)


def headings_of(page):
    return [line for line in page.read_text().splitlines() if line.startswith("#")]


def test_nothing_is_written_if_a_section_has_no_place(results, tmp_path):
    sections = format_sections(HEADER, results) | {"new": "text"}

    with pytest.raises(Failure, match="'new'"):
        write_pages(ROOT, tmp_path, sections, draw_charts(results))

    assert [] == list(tmp_path.iterdir())
