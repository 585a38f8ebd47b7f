"""The command `leto`: options in, one node served until a signal or its own end.

Responsible for what the terminal is told, for exit codes, and for passing on to the commands
beside the server. Everything that can go wrong before the node runs ends in one line that says
what helps.

    0  stopped by SIGTERM or SIGINT, everything synced
    1  the node ended by itself, and said why; or what it needs is not there yet
    2  wrong flags
    3  a port or the data directory is used
    4  the data directory is foreign or corrupt
    5  the cluster has removed the node
    70 a bug of ours; the data is what a power cut would have left
    130 a second SIGINT: exited at once
"""

import asyncio
import os
import random
import resource
import signal
import socket
import sys
import traceback
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack, closing
from importlib import import_module
from pathlib import Path
from typing import Final

import attrs

from leto.server import Server, Settings
from leto.server.addresses import Address
from leto.server.world import LogLevel, LogLine, Port, Stop
from leto_adapters.certificates import Tls, TlsUnusable
from leto_adapters.clock import monotonic_us
from leto_adapters.commands import COMMANDS
from leto_adapters.directory import DataDirectory, DirectoryUnusable
from leto_adapters.disk import SWITCH_INTERVAL_S
from leto_adapters.gc_control import collect_garbage_between_turns
from leto_adapters.listening import CannotListen, listen
from leto_adapters.logs import LogThread, format_exit_message, write, write_exit_message
from leto_adapters.option_values import (
    FileMissing,
    WrongOption,
    http_address,
    log_style,
    parse_size,
    read_cluster_secrets,
    settings_from,
    watchdog_s,
)
from leto_adapters.options import (
    FLAGS,
    HELP,
    Options,
    parse_flags,
    read_options,
    unknown_variables,
    usage,
)
from leto_adapters.reload import ReadSecrets, Reloader
from leto_adapters.resources import raise_file_limit
from leto_adapters.runtime import Listeners, Runtime, process_use
from leto_adapters.version import not_compiled_reason, running_version
from leto_adapters.watchdog import Watchdog

# Programs that start nodes have found the first four here since before `options` had them.
__all__ = [
    "FLAGS",
    "bytes_in",
    "main",
    "parse_flags",
    "parse_size",
    "run_node",
    "settings_from",
    "usage",
]

EXIT_TEMPORARY_FAILURE = 1  # which the unit repeats, as it does not 2, 4 and 5
EXIT_WRONG_FLAGS = 2
EXIT_PORT_USED = 3
EXIT_DIRECTORY_UNUSABLE = 4
EXIT_BUG = 70  # EX_SOFTWARE of sysexits.h
EXIT_INTERRUPTED_TWICE = 130  # what a shell reports of a process that SIGINT ended


RESERVED_DESCRIPTORS: Final = 128  # for files, other nodes, and clients that are being sent away


class CannotStart(Exception):
    """`leto` does not start; the message is the one line, with the remedy."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self.exit_code = exit_code


# --- the node ----------------------------------------------------------------------------


def run_node(
    settings: Settings,
    raftdir: Path,
    http: Address | None = None,
    tls: Tls | None = None,
    log: tuple[str, str] = ("text", "info"),
    read_secrets: ReadSecrets | None = None,
    watchdog_s: float = 0,
) -> Stop:
    """Take ports and directory, then serve until the node stops.

    `http` is where its page is served, `log` the format and the least level of its log;
    `read_secrets` reads the cluster's secrets again. The process ends if its event loop stands still
    for `watchdog_s`, unless that is 0.

    Raises:
        CannotStart: a port or the directory cannot be had.
    """
    with ExitStack() as held:
        listeners = {
            Port.CLIENT: _listen("-listen", settings.listen_address, held),
            Port.PEER: _listen("-raftbind", settings.peer_bind_address, held),
        }
        pages = _listen("-http", http, held) if http else []
        directory = held.enter_context(closing(_open_directory(raftdir)))
        if log[0] == "text":
            print(_format_banner(settings, directory, tls), flush=True)
        held.enter_context(closing(LogThread(*log)))
        if log[0] != "text":  # programs read that
            write(LogLine(LogLevel.INFO, "process begins", _banner_fields(settings, directory)))
        for name, hint in unknown_variables(os.environ).items():
            fields = (("name", name), ("remedy", hint))
            write(LogLine(LogLevel.WARNING, "unknown environment variable is ignored", fields))
        runner = held.enter_context(asyncio.Runner(loop_factory=_loop_factory()))
        serving = _serve(settings, directory, listeners, pages, tls, read_secrets)
        return runner.run(
            _run_with_watchdog(serving, watchdog_s, log[0]) if watchdog_s else serving
        )


async def _run_with_watchdog(
    serving: Coroutine[None, None, Stop], silence_max_s: float, form: str
) -> Stop:
    with closing(Watchdog(silence_max_s, form)):
        return await serving


async def _serve(
    settings: Settings,
    directory: DataDirectory,
    listeners: Listeners,
    pages: Sequence[socket.socket],
    tls: Tls | None,
    read_secrets: ReadSecrets | None,
) -> Stop:
    rng = random.Random(os.urandom(32))  # ids and jitter, no keys
    server = Server(settings, rng, process_use=process_use, clock=monotonic_us)
    runtime = Runtime(server, directory, listeners, tls)
    stopper = SignalHandler(runtime)
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopper.on_signal, number)
    renewal = Reloader(tls, read_secrets or (lambda: settings.secrets), runtime.post_fact)
    loop.add_signal_handler(signal.SIGHUP, renewal.reload_all)
    renewal.watch(loop)
    with ExitStack() as held:
        held.enter_context(collect_garbage_between_turns(loop))
        if pages:
            from leto_adapters.http import HttpPort  # noqa: PLC0415 - other nodes start sooner

            held.enter_context(closing(HttpPort(pages, server.status)))
        return await runtime.run()


class SignalHandler:
    """Stops the node at the first signal; exits at once when SIGINT follows."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._stopping = False

    def on_signal(self, number: signal.Signals) -> None:
        """Handle SIGTERM or SIGINT."""
        if self._stopping and number == signal.SIGINT:
            os._exit(EXIT_INTERRUPTED_TWICE)
        if not self._stopping:
            self._stopping = True
            self._runtime.request_stop(number.name)


def _listen(flag: str, address: Address, held: ExitStack) -> Sequence[socket.socket]:
    """Bind one of the node's ports, until `held` is closed.

    Raises:
        CannotStart: it cannot be had.
    """
    try:
        return [held.enter_context(opened) for opened in listen(address)]
    except CannotListen as error:
        code = EXIT_TEMPORARY_FAILURE if error.may_pass else EXIT_WRONG_FLAGS
        code = EXIT_PORT_USED if error.in_use else code
        raise CannotStart(f"{error}; choose another {flag}", code) from error


def _open_directory(path: Path) -> DataDirectory:
    try:
        return DataDirectory(path)
    except DirectoryUnusable as error:
        code = EXIT_PORT_USED if error.may_pass else EXIT_DIRECTORY_UNUSABLE
        raise CannotStart(str(error), code) from error


def _format_banner(settings: Settings, directory: DataDirectory, tls: Tls | None) -> str:
    address = settings.listen_address
    host = f" -h {address.host}" if address.has_specific_host else ""
    encrypted = f" --tls --cacert {tls.authority}" if tls is not None else ""
    rejection = not_compiled_reason()
    return "\n".join(
        (
            f"leto {settings.version}: node {settings.name}, process {os.getpid()}",
            f"clients on {address}, peers on {settings.peer_bind_address}",
            f"data in {directory.path.resolve()}",
            f"try: redis-cli{host} -p {address.port}{encrypted}",
            *([f"at half the speed of a compiled Leto: {rejection}"] if rejection else []),
        )
    )


def _banner_fields(
    settings: Settings, directory: DataDirectory
) -> tuple[tuple[str, str | int], ...]:
    """The facts of the banner, as fields of a JSON log line."""
    return (
        ("version", settings.version),
        ("node", settings.name),
        ("process", os.getpid()),
        ("clients", str(settings.listen_address)),
        ("peers", str(settings.peer_bind_address)),
        ("data", str(directory.path.resolve())),
    )


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """The event loop of the extra `uvloop` where that is installed, else asyncio's own."""
    try:
        import uvloop  # noqa: PLC0415 - an extra
    except ImportError:
        return asyncio.new_event_loop
    return uvloop.new_event_loop


def _prepare_process() -> None:
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    raise_file_limit()  # a file descriptor a client


def _limit_clients_to_descriptors(settings: Settings) -> Settings:
    """Keep some of the descriptors from clients: without them the node could write nothing."""
    descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if descriptors == resource.RLIM_INFINITY:
        descriptors = sys.maxsize
    possible = max(1, descriptors - RESERVED_DESCRIPTORS)
    return attrs.evolve(settings, limits=attrs.evolve(settings.limits, clients_possible=possible))


def _print_output(text: str) -> int:
    """Print what was asked for; the exit code."""
    try:
        print(text, flush=True)
    except BrokenPipeError:  # such as `leto -h | head`: all is well, and no reader is left
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return 0


def main() -> int:
    """Run the command `leto`; the result is the exit code."""
    arguments = sys.argv[1:]
    if arguments and not arguments[0].startswith("-"):
        return _run_command(*arguments)
    log = ("text", "info")
    try:
        options = read_options(arguments, os.environ)
        if not HELP.isdisjoint(options.values):
            return _print_output(_format_help())
        if "version" in options.values:
            return _print_output(f"leto {running_version()}")
        if "show-settings" in options.values:
            return _print_settings(options)
        log = log_style(options.values)
        settings = options.settings()
        tls_files = options.tls_files()
        _prepare_process()
        settings = _limit_clients_to_descriptors(settings)
        http = http_address(options.values)
        tls = Tls(tls_files) if tls_files is not None else None
        stop = run_node(
            *(settings, Path(options.values["raftdir"]), http, tls, log),
            read_secrets=lambda: read_cluster_secrets(options.values),
            watchdog_s=watchdog_s(options.values),
        )
    except (WrongOption, TlsUnusable, CannotStart) as refusal:
        print(format_exit_message(log[0], str(refusal)), end="", file=sys.stderr)
        if isinstance(refusal, TlsUnusable | FileMissing):
            return EXIT_TEMPORARY_FAILURE  # files are renewed, and mounted late
        return refusal.exit_code if isinstance(refusal, CannotStart) else EXIT_WRONG_FLAGS
    except Exception as error:  # noqa: BLE001 - the last door: the process ends here
        words = (
            f"ended by a bug of its own ({type(error).__name__}): what was acknowledged is on the"
            " disk; please report the lines above, then start it again"
        )
        return _report_exit(EXIT_BUG, words, log[0], traceback.format_exc())
    return _report_exit(stop.exit_code, stop.message, log[0])


def _report_exit(exit_code: int, words: str, form: str, trace: str = "") -> int:
    """The exit code, once the last words are said; a terminal that hangs does not hold it up."""
    if not write_exit_message(format_exit_message(form, words, trace) if words else ""):
        os._exit(exit_code)
    return exit_code


def _print_settings(options: Options) -> int:
    """Print all settings, then what is wrong with them; the exit code.

    That is done before a node is installed, too: it may have no name yet, nor its secrets.
    """
    _print_output(options.format_as_toml())
    for name, hint in unknown_variables(os.environ).items():
        print(f"leto: {name} is not a setting and is ignored: {hint}", file=sys.stderr)
    unknown = {"requirepass": "", "secret": "", "id": options.values["id"] or "any"}
    known = attrs.evolve(options, values={**options.values, **unknown})
    try:
        for meaning in (known.settings, known.tls_files):
            meaning()
        http_address(known.values)
        log_style(known.values)
        watchdog_s(known.values)
    except WrongOption as error:
        print(f"leto: {error}", file=sys.stderr)
        return EXIT_WRONG_FLAGS
    return 0


def _format_help() -> str:
    commands = [f"  leto {name:<10} {summary}" for name, summary in COMMANDS.items()]
    return "\n".join([usage(), "", "Commands, each with a -h of its own:", *commands])


def _run_command(name: str, *arguments: str) -> int:
    if name not in COMMANDS:
        remedy = f"every flag is written -flag value; there are {', '.join(COMMANDS)}"
        print(f"leto: unexpected argument {name!r}: {remedy}", file=sys.stderr)
        return EXIT_WRONG_FLAGS
    exit_code: int = import_module(f"leto_adapters.commands.{name}").main(arguments)
    return exit_code


if __name__ == "__main__":
    sys.exit(main())


# Names from earlier releases.
bytes_in = parse_size
