"""What the commands that read old data share: flags for the history, the moment and the node."""

from argparse import ArgumentTypeError
from pathlib import Path

from leto.lineage import HistoryEnds, parse_ends
from leto.resp.quoting import escape_unprintable
from leto.server.settings import InvalidSettings, Settings
from leto_adapters.commands.subcommand import Parser
from leto_adapters.commands.typed_times import parse_time


def add_cutoff_flags(parser: Parser) -> None:
    """Add `--before` and `--before-index`, which exclude each other."""
    cutoff_flags = parser.add_mutually_exclusive_group()
    cutoff_flags.add_argument(
        "--before",
        type=parse_time,
        metavar="TIME",
        help="restore the state just before this time, such as 2026-01-31T14:03+01:00, or a Unix"
        " time",
    )
    cutoff_flags.add_argument(
        "--before-index",
        type=int,
        metavar="INDEX",
        help="restore the state just before this log entry, which `leto inspect` shows",
    )


def add_new_node_flags(parser: Parser) -> None:
    """Add the flags `-raftdir` and `-id`. The latter is parsed into the node's `Settings`."""
    parser.add_argument(
        *("-raftdir", "--raftdir"),
        type=Path,
        required=True,
        metavar="DIR",
        help="data directory to create; it must be empty or not exist",
    )
    parser.add_argument(
        *("-id", "--id"),
        type=_parse_node_name,
        required=True,
        metavar="NAME",
        help="name of the node",
    )


def _parse_node_name(name: str) -> Settings:
    """Validate a node name, and return default settings with that name."""
    try:
        return Settings(name=name)
    except InvalidSettings as error:
        raise ArgumentTypeError(str(error)) from error


def add_history_flag(parser: Parser) -> None:
    """Add `--history`, which collects a list of names."""
    parser.add_argument(
        "--history",
        type=str.lower,
        action="append",
        default=[],
        metavar="ID",
        help="use this history, even if a recovery has discarded it. The command lists the ids if it"
        " needs one, and so does `leto check`",
    )


def add_replaces_flag(parser: Parser) -> None:
    """Add `--replaces`, with which `leto recover` has another host record a recovery."""
    parser.add_argument(
        "--replaces",
        type=_parse_replaced,
        default=(),
        metavar="ID:INDEX,...",
        help="record that the new cluster takes the place of these histories, whose entries up to"
        " INDEX you give up; `leto recover` adds this flag",
    )


def _parse_replaced(text: str) -> HistoryEnds:
    try:
        return parse_ends(text)
    except ValueError:
        raise ArgumentTypeError(f"{text!r} does not have the form 5a0c31e8d2f4b697:48213") from None


def print_warning(text: str) -> None:
    """Print a warning about the sources, which may quote names from their files."""
    print(f"warning: {escape_unprintable(text)}")
