"""The subcommands of `leto-sim`. Each module defines `add_flags(parser)` and `run(arguments)`.

`run` returns the exit code: 0 on success, 1 if a property was violated or a required situation
never occurred, and 2 if the command line or a file that it names is invalid.

The subcommands are `run`, `campaign`, `replay`, `shrink`, `view`, `lincheck`, `drift`, `mutants`,
`branches` and `proxy`. They share the helpers in `arguments`, and `summary` says what a passing run
covered.
"""


class CommandLineError(Exception):
    """An invalid command line or input file. The message is one line for the user."""
