"""`leto-sim proxy`: a proxy for a real server that breaks client connections at random."""

import asyncio
from argparse import ArgumentParser, ArgumentTypeError, Namespace

from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.programs.proxy import SERVER, Address, Proxy, RandomFaultTracker


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim proxy` to its parser."""
    parser.add_argument(
        "server", type=parse_address, metavar="HOST:PORT", help="the address of the real server"
    )
    parser.add_argument(
        "--listen",
        type=parse_address,
        default=("127.0.0.1", 6380),
        metavar="HOST:PORT",
        help="the address that clients connect to (default 127.0.0.1:6380)",
    )
    parser.add_argument(
        "--seed",
        type=shared.parse_seed,
        default=0,
        metavar="N",
        help="the seed that chooses the commands at which connections break (default 0)",
    )
    shared.add_count_flag(
        parser,
        "--every",
        "the average number of commands between two breaks of the connections",
        100,
    )


def run(arguments: Namespace) -> int:
    """Serve as a proxy until interrupted. The seed decides at which commands connections break."""

    def print_server_event(source: str, text: str) -> None:
        if source == SERVER:
            print(f"{source} {text}", flush=True)

    tracker = RandomFaultTracker(print_server_event, arguments.seed, arguments.every)
    proxy = Proxy(arguments.listen, arguments.server, tracker)
    try:
        asyncio.run(_serve(proxy))
    except OSError as error:
        raise CommandLineError(str(error.strerror or error).lower()) from error
    return 0


async def _serve(proxy: Proxy) -> None:
    await proxy.start()
    print(f"listening on {proxy.address[0]}:{proxy.address[1]}; press Ctrl-C to stop", flush=True)
    await asyncio.Event().wait()


def parse_address(text: str) -> Address:
    """Parse `HOST:PORT`. An IPv6 host may be in brackets, and an empty host is the loopback."""
    host, _, port = text.rpartition(":")
    if not (port.isdecimal() and int(port) < 1 << 16):
        raise ArgumentTypeError(f"must be a host and a port such as 127.0.0.1:6379, not {text!r}")
    return host.strip("[]") or "127.0.0.1", int(port)
