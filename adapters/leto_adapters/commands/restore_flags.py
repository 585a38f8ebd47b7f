"""The flags that select a past moment, and that describe the node to create."""

from argparse import ArgumentTypeError
from pathlib import Path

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
