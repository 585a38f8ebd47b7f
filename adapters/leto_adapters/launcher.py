"""The first code that the `leto` program runs, before the slow imports of `command_line`."""

import signal
import sys

from leto.platforms import UnsupportedSystem, require_posix


def main() -> int:
    """Run the `leto` program and return its exit code.

    A node ignores SIGHUP until it has installed its handler, because the default action would end
    it. No reload is lost: the node checks its files once more after installing the handler.
    Subcommands keep the default action, so that they end with their terminal.
    """
    try:
        require_posix("leto")
    except UnsupportedSystem as error:
        sys.exit(str(error))
    if len(sys.argv) == 1 or sys.argv[1].startswith("-"):
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    from leto_adapters import command_line  # noqa: PLC0415 - takes a large part of a second

    return command_line.main()
