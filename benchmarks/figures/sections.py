"""The tables and charts, made from the results that the benchmarks print as JSON."""

import textwrap
from collections.abc import Collection, Mapping, Sequence
from statistics import median
from typing import Any, Final

import attrs

from benchmarks.figures.parts import COMMANDS, COMPILED, DATABASE_CASES, PLAIN, SERVICES
from benchmarks.speed.database_peers import FILE, POSTGRES
from benchmarks.speed.restart import Restarts
from benchmarks.speed.search import OWN_TOOLS, PEERS, REAL_BUGS, Comparison, Search
from benchmarks.speed.sessions import Sessions, Timing
from benchmarks.speed.throughput import ETCD, LETO, ONE_KEY
from benchmarks.support.picture import Bar, picture
from benchmarks.support.report import REDIS, markdown_table, seconds, with_range

Result = Mapping[str, Any]
Rounds = Mapping[str, Sequence[float]]  # for each system, its value in each round

_LOSSES: Final = {
    "killed": "killed (`kill -9`)",
    "stopped in order": "stopped (SIGTERM)",
    "frozen": "frozen (SIGSTOP)",
}
_PROGRAMS: Final = SERVICES | {"project": "a project of 100 modules"}
_TOOL_NAMES: Final = {
    "Leto": "`@world.test`",
    "frontrun": "frontrun's default strategy",
    "frontrun-random": "frontrun's random strategy",
    "stress": "a stress loop",
}
_COMPLETE_VERDICTS: Final = {"fails", "passes", "notice", "limit"}
_PROSE_COLUMNS: Final = 100
_WHOLE_RATIO_MIN: Final = 10


@attrs.frozen(kw_only=True)
class Header:
    """The version, date and machine of a measurement."""

    version: str
    commit: str
    date: str
    machine: str
    peers: Mapping[str, str]  # their versions

    @property
    def release(self) -> str:
        """The release that the figures are for. They are measured before it gets its number."""
        return self.version.partition(".dev")[0]


def format_sections(header: Header, results: Mapping[str, Result]) -> dict[str, str]:
    """Return the Markdown of each section. `results` has the result of each part by its name."""
    sections = {
        "header": _header(header, results["throughput"]),
        "throughput": _throughput(results["throughput"]),
        "commands": _commands(results["commands"]),
        "memory": _memory(results["memory"]),
        "failover": _failover(results["gaps"]),
        "clients": _clients(results["clients"]),
        "long work": _long_work(results["sessions"]),
        "restarts": _restarts(header, results["restart"]),
        "database": _database(results["database_peers"]),
        "objects": _objects(results["replicated_calls"]),
        "search": _search(header, results["search"]),
        "simulation": _simulation(results["hosts"]),
        "summary": _summary(header, results),
        "search summary": _search_summary(results["search"]),
    }
    return {name: "\n".join(lines) for name, lines in sections.items()}


def draw_charts(results: Mapping[str, Result]) -> dict[str, str]:
    """Return the SVG of each chart by the name of its file."""
    throughput = {
        label: [Bar(name, _ratios(rates, name, REDIS)) for name in (LETO, REDIS)]
        for label, rates in _request_rates(results["throughput"]).items()
    }
    failover = {
        _LOSSES[loss].replace("`", ""): [Bar(name, gaps_s) for name, gaps_s in by_system.items()]
        for loss, by_system in results["gaps"]["gaps_s"].items()
    }
    database = {
        DATABASE_CASES[case]: [Bar(LETO, _ratios(rates, LETO, POSTGRES)), Bar(POSTGRES, [1])]
        for case, rates in _database_rates(results["database_peers"]).items()
    }
    return {
        "throughput.svg": picture(
            "Requests per second, relative to redis-server (higher is better)", throughput
        ),
        "failover.svg": picture(
            "Time without writes after the leader is lost (lower is better)", failover, seconds
        ),
        "database.svg": picture(
            "Operations per second, relative to PostgreSQL (higher is better)", database
        ),
    }


def _ratios(rounds: Rounds, system: str, reference: str) -> list[float]:
    """Divide a system's value in each round by that of another system in the same round."""
    return [ours / theirs for ours, theirs in zip(rounds[system], rounds[reference], strict=True)]


def _typical(values: Sequence[float]) -> str:
    return f"{median(values):,.0f}"


def _paragraph(text: str) -> list[str]:
    return textwrap.wrap(text, _PROSE_COLUMNS, break_on_hyphens=False, break_long_words=False)


def _chart(file_name: str, description: str) -> list[str]:
    return [f"![{description}](../images/{file_name})", ""]


def _header(header: Header, throughput: Result) -> list[str]:
    peers = ", ".join(f"{name} {version}" for name, version in header.peers.items())
    return _paragraph(
        f"Measured on {header.date}: the compiled wheel of Leto {header.release}, commit"
        f" `{header.commit}`. Machine: {header.machine}; an `fdatasync` takes"
        f" {throughput['fdatasync_ms']:.2f} ms. Peers: {peers}."
    )


def _label_of_load(comparison: Result) -> str:
    clients, pipeline = comparison["load"]["clients"], comparison["load"]["pipeline"]
    label = f"{comparison['command']}, {clients} {'clients' if clients > 1 else 'client'}"
    return f"{label}, pipelines of {pipeline}" if pipeline > 1 else label


def _request_rates(throughput: Result) -> dict[str, Rounds]:
    return {_label_of_load(one): one["rates"] for one in throughput["comparisons"]}


def _throughput(throughput: Result) -> list[str]:
    rows = []
    for comparison in throughput["comparisons"]:
        rates, sample = comparison["rates"], comparison["samples"][LETO]
        rows.append(
            [
                _label_of_load(comparison),
                _typical(rates[LETO]),
                with_range(_ratios(rates, LETO, REDIS)),
                with_range(_ratios(rates, ONE_KEY, ETCD)) if ETCD in rates else "",
                f"{sample['p50_ms']:.1f}/{sample['p99_ms']:.1f}",
            ]
        )
    headings = "", "Leto, per second", f"Leto / {REDIS}", "Leto / etcd", "Latency in ms, p50/p99"
    chart = _chart("throughput.svg", "The rates of Leto, relative to redis-server")
    return [*chart, *markdown_table(headings, rows)]


def _commands(commands: Result) -> list[str]:
    rows = []
    for case, label in COMMANDS.items():
        times_us = {
            name: [cost["processor_us"] for cost in costs]
            for name, costs in commands["rounds"][case].items()
        }
        ratios = _ratios(times_us, COMPILED, REDIS), _ratios(times_us, PLAIN, COMPILED)
        rows.append([label, _typical(times_us[COMPILED]), *map(with_range, ratios)])
    return markdown_table(("", "Leto, µs", f"Leto / {REDIS}", "Not compiled / compiled"), rows)


def _memory(memory: Result) -> list[str]:
    leto, redis = memory["servers"][LETO], memory["servers"][REDIS]
    columns = leto["bytes_per_key"], redis["bytes_per_key"], leto["counted_bytes_per_key"]
    rows = [[shape, *(f"{column[shape]:,}" for column in columns)] for shape in columns[0]]
    sizes = (
        f"An empty node takes {leto['empty_bytes'] / 1e6:.0f} MB, and"
        f" {leto['warm_bytes'] / 1e6:.0f} MB once it keeps a part of its log in memory."
    )
    return [*markdown_table(("Bytes per key", LETO, REDIS, "Counted by Leto"), rows), "", sizes]


def _failover(gaps: Result) -> list[str]:
    rows = [
        [_LOSSES[loss], with_range(gaps_s[LETO], seconds), with_range(gaps_s[ETCD], seconds)]
        for loss, gaps_s in gaps["gaps_s"].items()
    ]
    chart = _chart("failover.svg", "The time without writes in Leto and in etcd")
    return [*chart, *markdown_table(("The leader is", LETO, ETCD), rows)]


def _clients(clients: Result) -> list[str]:
    faults = "killed", "frozen", "replaced"
    rows = [
        [
            name,
            *(seconds(seen["gaps_s"][fault]) for fault in faults),
            str(sum(sum(errors.values()) for errors in seen["errors"].values())),
            str(seen["twice"]),
        ]
        for name, seen in clients["seen"].items()
    ]
    headings = "Longest time without a write", *faults, "Errors", "Writes applied twice"
    lost = sum(seen["lost"] for seen in clients["seen"].values())
    total = f"Acknowledged writes that were lost in all {len(faults) * clients['times']} faults: {lost}."
    return [*markdown_table(headings, rows), "", total]


def _long_work(result: Result) -> list[str]:
    leto, redis = (
        {operation: Timing(**timing) for operation, timing in result[server].items()}
        for server in ("leto", "redis")
    )
    return [*Sessions(count=result["count"], leto=leto, redis=redis).lines()]


def _restarts(header: Header, result: Result) -> list[str]:
    conditions = (
        f"Measured on {header.date}: commit `{header.commit}`, at a load average of"
        f" {result['load']:.1f}."
    )
    return [*Restarts(times_s=result["times_s"], load=result["load"]).lines(), "", conditions]


def _database_rates(database: Result) -> dict[str, Rounds]:
    return {
        case: {
            name: [run[name] for run in database["rates"][case]] for name in (LETO, FILE, POSTGRES)
        }
        for case in DATABASE_CASES
    }


def _database(database: Result) -> list[str]:
    rows = [
        [
            DATABASE_CASES[case],
            _typical(rates[LETO]),
            *(with_range(_ratios(rates, LETO, peer)) for peer in (FILE, POSTGRES)),
        ]
        for case, rates in _database_rates(database).items()
    ]
    headings = "", "Leto, per second", f"Leto / {FILE}", f"Leto / {POSTGRES}"
    chart = _chart("database.svg", "The rates of the replicated database, relative to PostgreSQL")
    return [*chart, *markdown_table(headings, rows)]


def _objects(calls: Result) -> list[str]:
    times_us = {one["library"]: [s * 1e6 for s in one["call_s"]] for one in calls["times"]}
    ratios = with_range(_ratios(times_us, "leto", "pysyncobj"))
    row = ["Processor time of a call", f"{_typical(times_us['leto'])} µs", ratios]
    return markdown_table(("", LETO, "Leto / PySyncObj"), [row])


def _comparison(result: Result) -> Comparison:
    searches = tuple(Search(**one) for one in result["searches"])
    return Comparison(searches, result["load"], result["budget_s"])


def _share(found: Collection[str], bugs: Collection[str]) -> str:
    return f"{sum(bug in found for bug in bugs)} of {len(bugs)}"


def _search(header: Header, result: Result) -> list[str]:
    comparison = _comparison(result)
    found = f"Found in {comparison.budget_s:g} s"
    headings = "", found, "Time / Leto's", "Ended early", "False alarms"
    rows = [_tool_row(comparison, tool) for tool in comparison.compared_tools]
    conditions = (
        f"Measured on {header.date}: commit `{header.commit}` and frontrun"
        f" {header.peers['frontrun']}, at a load average of {comparison.load:.1f}."
    )
    text = _paragraph(f"{_describe_default_budget(comparison)} {conditions}")
    return [*markdown_table(headings, rows), "", *text]


def _tool_row(comparison: Comparison, tool: str) -> list[str]:
    bugs, ratios = comparison.common_programs, comparison.ratios_to_leto(tool)
    verdicts = [one.faulty for one in comparison.searches if one.tool == tool and one.pair in bugs]
    return [
        _TOOL_NAMES[tool],
        _share(comparison.times_s(tool), bugs),
        with_range(ratios) if ratios and tool in PEERS else "",
        str(sum(verdict not in _COMPLETE_VERDICTS for verdict in verdicts)),
        str(comparison.count_false_alarms(tool)),
    ]


def _describe_default_budget(comparison: Comparison) -> str:
    bugs, found = sorted(comparison.programs_of()), comparison.found_by(*OWN_TOOLS)
    held_out = [bug for bug in bugs if REAL_BUGS[bug].get("is_held_out")]
    missed = [f"[{bug}]({REAL_BUGS[bug]['report']})" for bug in bugs if bug not in found]
    own = [one for one in comparison.searches if one.tool in OWN_TOOLS]
    longest_s = max(max(one.processor_s, one.repaired_processor_s) for one in own)
    return (
        f"With their default budgets, which take up to {longest_s:.0f} s here, `@world.test` and"
        f" `check_class` together find **{_share(found, bugs)}** bugs, including"
        f" {_share(found, held_out)} that are held out. False alarms:"
        f" {comparison.count_false_alarms(*OWN_TOOLS)}. Missed: {', '.join(missed) or 'none'}."
    )


def _speed(hosts: Result, program: str) -> str:
    return f"{dict(hosts['speeds'])[program]:,.1f}"


def _simulation(hosts: Result) -> list[str]:
    rows = [[label, _speed(hosts, program)] for program, label in _PROGRAMS.items()]
    return markdown_table(("Program", "Simulated seconds per second of processor time"), rows)


def _summary(header: Header, results: Mapping[str, Result]) -> list[str]:
    """Return the README's table, in which a higher ratio is always better."""
    requests, gaps_s = _request_rates(results["throughput"]), results["gaps"]["gaps_s"]
    writes, reads = requests["SET, 50 clients"], requests["GET, 50 clients"]
    transactions = _database_rates(results["database_peers"])["24 transactions, different pages"]
    calls_s = {one["library"]: one["call_s"] for one in results["replicated_calls"]["times"]}

    def row(job: str, peer: str, ratios: Sequence[float]) -> str:
        ratio = median(ratios)
        return f"| {job} | {peer} | {ratio:.{2 if ratio < _WHOLE_RATIO_MIN else 0}f}× |"

    def failover(loss: str) -> list[float]:
        return [median(gaps_s[loss][ETCD]) / median(gaps_s[loss][LETO])]

    return [
        *_paragraph(
            f"The table compares Leto {header.release} (`{header.commit}`) with other systems on one"
            " machine. It uses Leto's [optional compiled build](docs/install.md#compile-leto)."
            " Above 1, Leto is faster."
        ),
        "",
        "| Job | Compared with | Relative speed |",
        "|---|---|---:|",
        row("Writes of 50 clients", "etcd", _ratios(writes, ONE_KEY, ETCD)),
        row("Reads of 50 clients", "etcd", _ratios(reads, ONE_KEY, ETCD)),
        row("Writes of one client", "etcd", _ratios(requests["SET, 1 client"], ONE_KEY, ETCD)),
        row("Failover after `kill -9` of the leader", "etcd", failover("killed")),
        row("Failover after the leader freezes", "etcd", failover("frozen")),
        row(
            "Writes of 50 clients",
            "one redis-server that syncs every write",
            _ratios(writes, LETO, REDIS),
        ),
        row("Reads of 50 clients", "one redis-server", _ratios(reads, LETO, REDIS)),
        row(
            "Database transactions of 24 writers",
            "PostgreSQL with a synchronous standby",
            _ratios(transactions, LETO, POSTGRES),
        ),
        row(
            "Calls of a replicated object per CPU second",
            "PySyncObj",
            _ratios(calls_s, "pysyncobj", "leto"),
        ),
    ]


def _search_summary(result: Result) -> list[str]:
    """Return the README's sentence about the simulator."""
    comparison = _comparison(result)
    found = _share(comparison.found_by(*OWN_TOOLS), comparison.programs_of())
    return _paragraph(
        f"The simulator was tried on known bugs of open-source Python packages, and finds {found}."
    )
