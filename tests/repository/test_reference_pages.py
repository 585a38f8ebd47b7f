"""The reference pages name what there is, and nothing else."""

import ast
import re
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from leto.kv import COMMANDS
from leto.resp import Simple
from leto.server.admin.parameters import TUNING_DEFAULTS, config_get
from leto.server.admin.raft_command import parse_raft_command
from leto.server.log.latency_histogram import LatencyHistogram
from leto.server.settings import ReadMode
from leto_adapters.commands import COMMANDS as COMMANDS_BESIDE_THE_SERVER
from leto_adapters.http.metrics import render_metrics
from leto_adapters.startup.options import FLAG_GROUPS, FLAGS
from tests.support.pages import assert_generated
from tests.support.sims import Servers

ESCAPED_BAR = "\\|"
ROOT = Path(__file__).parents[2]
REFERENCE = ROOT / "docs" / "reference"


GROUPS = {
    "string": "Strings",
    "bitmap": "Bitmaps",
    "hyperloglog": "HyperLogLog",
    "hash": "Hashes",
    "list": "Lists",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "geo": "Geospatial",
    "stream": "Streams",
    "generic": "Generic",
    "connection": "Connection",
    "transactions": "Transactions",
    "scripting": "Scripting and functions",
    "pubsub": "Pub/Sub",
    "server": "Server",
    "cluster": "Cluster",
    "session": "Sessions",
}
OWN = "0."  # since a version of Leto's: no command of Redis's


def table_of_commands():
    """The generated part of the page: what is as in Redis is only named."""
    commands = sorted(COMMANDS, key=lambda command: command.name)
    told = [command for command in commands if command.differs or command.since.startswith(OWN)]
    groups = {command.group: [] for command in commands}
    for command in commands:
        groups[command.group].append(f"`{command.name.upper()}`")
    assert groups.keys() == GROUPS.keys()
    return "\n".join(
        [
            *["| Group | Commands |", "|---|---|"],
            *[f"| {title} | {' '.join(groups[group])} |" for group, title in GROUPS.items()],
            *["", "| Command | What differs from Redis, or what it does |", "|---|---|"],
            *[f"| `{heading_of(command)}` | {said_of(command)} |" for command in told],
        ]
    )


def heading_of(command):
    """Redis's manual has the syntax of its commands, but not that of Leto's own."""
    syntax = command.syntax if command.since.startswith(OWN) else ""
    return f"{command.name.upper()} {syntax}".strip().replace("|", ESCAPED_BAR)


def said_of(command):
    return (command.differs or f"{command.summary}.").replace("|", ESCAPED_BAR)


def table_of_other_commands():
    rows = [f"| `leto {name}` | {told} |" for name, told in COMMANDS_BESIDE_THE_SERVER.items()]
    return "\n".join(["| Command | What it does |", "|---|---|", *rows])


def table_of_metrics():
    server = Servers().machine.incarnation.server
    told = render_metrics(server.status, LatencyHistogram()).decode()
    lines = ["| Metric | Type | Meaning |", "|---|---|---|"]
    for family in text_string_to_metric_families(told):
        if family.name.startswith("leto_"):
            name = f"{family.name}_total" if family.type == "counter" else family.name
            lines.append(f"| `{name}` | {family.type} | {family.documentation}. |")
    return "\n".join(lines)


@pytest.mark.parametrize(
    "page, table",
    [
        ("reference/commands.md", table_of_commands),
        ("reference/command-line.md", table_of_other_commands),
        ("reference/metrics.md", table_of_metrics),
    ],
)
def test_generated_tables_are_those_of_the_code(request, page, table):
    assert_generated(request, page, table())


def test_the_page_of_log_lines_has_every_warning():
    texts = (path.read_text() for path in (ROOT / "docs").rglob("*.md"))
    page = "".join(text.partition("\n## Log lines\n")[2].partition("\n## ")[0] for text in texts)
    named = re.findall(r"^\| (`.*?`) \|", page, re.MULTILINE)
    beginnings = tuple(text for cell in named for text in re.findall("`(.*?)`", cell))

    for package in (ROOT / "leto" / "server", ROOT / "adapters" / "leto_adapters"):
        warnings = {
            text
            for module in package.rglob("*.py")
            for text in warnings_in(ast.parse(module.read_text()))
        }

        assert warnings, f"the scan recognizes no log call in {package}"
        assert set() == {text for text in warnings if not text.startswith(beginnings)}


def test_the_table_of_conditions_has_every_condition():
    page = (ROOT / "docs" / "how-to" / "troubleshooting.md").read_text()
    cells = re.findall(r"^\| (`.*?`) \| `(?:not_serving|problem|warning)` \|", page, re.MULTILINE)
    source = "".join(module.read_text() for module in (ROOT / "leto" / "server").rglob("*.py"))

    names = set(re.findall(r'\bCondition\(\s*"(\w+)"', source))

    assert "no_leader" in names
    assert set() == names - set(re.findall("`(.*?)`", " ".join(cells)))


def warnings_in(tree):
    """Yield the constant beginning of each warning or error that a module logs."""
    for node in ast.walk(tree):
        match warning_text_argument(node):
            case ast.Constant(str(text)) | ast.JoinedStr([ast.Constant(str(text)), *_]):
                yield text


def warning_text_argument(node):
    """Return the text argument if `node` is a call that may log a warning or error, else None."""
    match node:
        case ast.Call(args=[ast.Attribute(ast.Name("LogLevel"), "DEBUG" | "INFO"), *_]):
            return None
        case (
            ast.Call(ast.Attribute(attr="log_warning" | "log_error"), [text])
            | ast.Call(ast.Attribute(ast.Name("logs"), "log"), [_, text])
            | ast.Call(ast.Name("LogLine"), [_, text, *_])
            | ast.Call(ast.Name("format_event"), [text, _])
        ):
            return text
    return None


def test_the_page_of_parameters_has_each_where_it_belongs():
    parts = (REFERENCE / "parameters.md").read_text().split("\n## ")[1:]
    rows = [re.findall(r"^\| (`.*?`) \|", part, re.MULTILINE) for part in parts]
    told = [set(re.findall("`(.*?)`", " ".join(cells))) for cells in rows]
    status = Servers().machine.incarnation.server.status

    known = config_get(status, (b"*",))
    names = {
        name.decode() for name, _ in known.pairs if not re.search(b"ziplist|slave(?!of)", name)
    }

    assert names == set().union(*told)
    assert sum(map(len, told)) == len(names), "each is there once"
    assert told[3] == {*(name.decode() for name in TUNING_DEFAULTS), "lua-time-limit"}


def test_the_page_of_commands_has_every_subcommand_of_raft():
    page = (REFERENCE / "commands.md").read_text()
    told = parse_raft_command((b"RAFT", b"HELP"))
    assert isinstance(told, tuple)
    lines = [line.text for line in told if isinstance(line, Simple)]

    helped = {line.split()[0] for line in lines[1:] if not line.startswith(" ")}

    assert {*helped, "DIVIDE"} == set(re.findall(r"`RAFT (\w+)", page))  # HELP omits former names


def test_the_help_groups_the_flags_like_the_page_of_the_command_line():
    sections = (REFERENCE / "command-line.md").read_text().split("\n## ")
    text_by_heading = dict(section.split("\n", 1) for section in sections)

    for heading, flags in FLAG_GROUPS.items():
        assert all(f"| `-{flag.name}` |" in text_by_heading[heading] for flag in flags)


def test_the_page_of_the_command_line_has_every_flag_and_its_default():
    page = (REFERENCE / "command-line.md").read_text()

    for flag in FLAGS:
        default = f"`{flag.default}`" if flag.default else ""
        assert f"| `-{flag.name}` | {default} |".replace("|  |", "| |") in page
    assert all(f"`{mode.value}`" in page for mode in ReadMode)
