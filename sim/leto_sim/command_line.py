"""`leto-sim`: the simulator's command line. What the subcommands do: `leto_sim.commands`.

Only the command that was asked for is loaded, and not before `main` runs: `--help` is there at
once, and an interrupt meanwhile is one like any other.
"""

import os
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Mapping, Sequence
from importlib import import_module
from io import TextIOWrapper
from typing import Final, NoReturn, Protocol, cast

from leto_sim import missing_dependency_error
from leto_sim.commands import CommandLineError

EXIT_USAGE = 2
EXIT_INTERRUPTED = 128 + 2  # as a shell says of SIGINT
EXIT_BROKEN_PIPE = 128 + 13  # as a shell says of SIGPIPE


class SimulatorCommand(Protocol):
    def add_flags(self, parser: ArgumentParser) -> None: ...

    def run(self, arguments: Namespace) -> int:
        """Returns the exit code."""


COMMANDS: Final[Mapping[str, str]] = {
    "run": "simulate one seed, and check all properties",
    "campaign": "simulate many seeds on several processors",
    "replay": "repeat a run, and stop where you want to look",
    "shrink": "make a failing run smaller",
    "lincheck": "check whether a history is linearizable",
    "drift": "measure the clock drift at which leases break",
    "mutants": "plant bugs, and check that each is found",
    "proxy": "break connections between clients and a real server",
    "view": "write a page that shows a run step by step",
}


class _Parser(ArgumentParser):
    def error(self, message: str) -> NoReturn:
        print(f"{self.prog}: {message} (see {self.prog} --help)", file=sys.stderr)
        sys.exit(EXIT_USAGE)


def main(arguments: Sequence[str] | None = None) -> int:
    words = sys.argv[1:] if arguments is None else arguments
    name = next((word for word in words if not word.startswith("-")), "")
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a history may have any characters
    try:
        exit_code = _run(name, words)
        sys.stdout.flush()
    except CommandLineError as error:
        print(f"leto-sim {name}: {error}", file=sys.stderr)
        return EXIT_USAGE
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        # Else the interpreter complains while it flushes for the last time.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_BROKEN_PIPE
    return exit_code


def load_command(name: str) -> SimulatorCommand:
    try:
        return cast("SimulatorCommand", import_module(f"leto_sim.commands.{name}"))
    except ModuleNotFoundError as error:
        told = missing_dependency_error(error)
        if told is error:
            raise
        raise CommandLineError(str(told)) from error


def _run(name: str, words: Sequence[str]) -> int:
    command = load_command(name) if name in COMMANDS else None
    parser = _Parser(
        prog="leto-sim",
        description="Simulate clusters of Leto with faults. Each run can be repeated exactly.",
    )
    subparsers = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for known, purpose in COMMANDS.items():
        subparser = subparsers.add_parser(
            known, help=purpose, description=f"{purpose.capitalize()}."
        )
        if known == name and command is not None:
            command.add_flags(subparser)
    options, unknown = parser.parse_known_args(words)
    if unknown:
        # Not `parse_args`: that would point to the help that has no flags of any subcommand.
        _Parser(prog=f"leto-sim {name}").error(f"unrecognized arguments: {' '.join(unknown)}")
    assert command is not None, "argparse has refused all other names"
    return command.run(options)


if __name__ == "__main__":
    sys.exit(main())
