"""The entry point of `leto-sim`. The subcommands are in `leto_sim.commands`.

Only the requested subcommand is imported, and only inside `main`. This keeps `--help` fast, and
lets `main` handle a Ctrl-C during the import.
"""

import os
import sys
from argparse import Action, ArgumentParser, Namespace
from collections.abc import Mapping, Sequence
from importlib import import_module
from io import TextIOWrapper
from typing import Final, NoReturn, Protocol, cast

from leto_sim.commands import CommandLineError
from leto_sim.dependencies import missing_dependency_error

EXIT_USAGE = 2
EXIT_INTERRUPTED = 128 + 2  # the shell's convention for SIGINT
EXIT_BROKEN_PIPE = 128 + 13  # the shell's convention for SIGPIPE


class SimulatorCommand(Protocol):
    """The interface of a subcommand's module."""

    def add_flags(self, parser: ArgumentParser) -> None: ...

    def run(self, arguments: Namespace) -> int:
        """Run the subcommand, and return the exit code."""


COMMANDS: Final[Mapping[str, str]] = {
    "run": "simulate one seed, and check all properties",
    "campaign": "simulate many seeds on several processors",
    "replay": "replay a run, optionally stopping at an event",
    "shrink": "shrink a failing run to a smaller one",
    "lincheck": "check whether a history is linearizable",
    "drift": "measure the clock drift at which leases break",
    "mutants": "plant bugs, and check that each is found",
    "branches": "list the branches of Leto that the walks never execute",
    "proxy": "break connections between clients and a real server",
    "view": "write a page that shows a run step by step",
}


class _Parser(ArgumentParser):
    """An argument parser that reports a usage error in a single line."""

    def error(self, message: str) -> NoReturn:
        print(f"{self.prog}: {message} (see {self.prog} --help)", file=sys.stderr)
        sys.exit(EXIT_USAGE)


class _PrintVersion(Action):
    """The action of `--version`. It imports `leto` only when it runs, so `--help` stays fast."""

    def __call__(self, parser: ArgumentParser, *_arguments: object, **_options: object) -> NoReturn:
        print(f"leto-sim {import_module('leto.version').NUMBER}")
        parser.exit()


def main(arguments: Sequence[str] | None = None) -> int:
    """Run `leto-sim` with `arguments` (by default `sys.argv`), and return the exit code."""
    args = sys.argv[1:] if arguments is None else arguments
    subcommand_name = next((arg for arg in args if not arg.startswith("-")), "")
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # histories may contain any character
    try:
        exit_code = _run(subcommand_name, args)
        sys.stdout.flush()
    except CommandLineError as error:
        print(f"leto-sim {subcommand_name}: {error}", file=sys.stderr)
        return EXIT_USAGE
    except ModuleNotFoundError as error:
        if isinstance(error, import_module("leto.platforms").UnsupportedSystem):
            print(f"leto-sim {subcommand_name}: {error}", file=sys.stderr)
            return EXIT_USAGE
        raise
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        # Otherwise the interpreter's final flush of stdout would print an error.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_BROKEN_PIPE
    return exit_code


def load_command(name: str) -> SimulatorCommand:
    """Import a subcommand's module; report a missing dependency as a `CommandLineError`."""
    try:
        return cast("SimulatorCommand", import_module(f"leto_sim.commands.{name}"))
    except ModuleNotFoundError as error:
        explained_error = missing_dependency_error(error)
        if explained_error is error:
            raise
        raise CommandLineError(str(explained_error)) from error


def _run(name: str, args: Sequence[str]) -> int:
    """Parse `args` with the flags of the named subcommand, run it, and return its exit code."""
    subcommand = load_command(name) if name in COMMANDS else None
    parser = _Parser(
        prog="leto-sim",
        description="Simulate Leto clusters with injected faults. Every run can be replayed exactly.",
    )
    parser.add_argument("--version", action=_PrintVersion, nargs=0, help="print the version")
    subparsers = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for command_name, purpose in COMMANDS.items():
        subparser = subparsers.add_parser(
            command_name, help=purpose, description=f"{purpose.capitalize()}."
        )
        if command_name == name and subcommand is not None:
            subcommand.add_flags(subparser)
    options, unknown_args = parser.parse_known_args(args)
    if unknown_args:
        # `parse_args` would refer to the top-level help, which lists no subcommand's flags.
        _Parser(prog=f"leto-sim {name}").error(f"unrecognized arguments: {' '.join(unknown_args)}")
    assert subcommand is not None, "argparse must reject unknown subcommands"
    return subcommand.run(options)


if __name__ == "__main__":
    sys.exit(main())
