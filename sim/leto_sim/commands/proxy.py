"""`leto-sim proxy`: stands before a real server, and breaks its clients' connections by seed."""

import asyncio
from argparse import ArgumentParser, ArgumentTypeError, Namespace

from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.programs.proxy import SERVER, Address, Proxy, RandomFaultTracker


def add_flags(parser: ArgumentParser) -> None:
    parser.add_argument(
        "server", type=parse_address, metavar="HOST:PORT", help="the address of the real server"
    )
    parser.add_argument(
        "--listen",
        type=parse_address,
        default=("127.0.0.1", 6380),
        metavar="HOST:PORT",
        help="the address for the clients (default 127.0.0.1:6380)",
    )
    parser.add_argument(
        "--seed",
        type=shared.parse_seed,
        default=0,
        metavar="N",
        help="the seed that chooses the commands (default 0)",
    )
    shared.add_count_flag(
        parser, "--every", "break the connections at one of this many commands", 100
    )


def run(arguments: Namespace) -> int:
    def note(who: str, what: str) -> None:
        if who == SERVER:
            print(f"{who} {what}", flush=True)

    calls = RandomFaultTracker(note, arguments.seed, arguments.every)
    proxy = Proxy(arguments.listen, arguments.server, calls)
    try:
        asyncio.run(_serve(proxy))
    except OSError as error:
        raise CommandLineError(str(error.strerror or error).lower()) from error
    return 0


async def _serve(proxy: Proxy) -> None:
    await proxy.start()
    print(f"listening on {proxy.address[0]}:{proxy.address[1]}; Ctrl-C ends it", flush=True)
    await asyncio.Event().wait()


def parse_address(text: str) -> Address:
    host, _, port = text.rpartition(":")
    if not (port.isdecimal() and int(port) < 1 << 16):
        raise ArgumentTypeError(f"must be a host and a port such as 127.0.0.1:6379, not {text!r}")
    return host.strip("[]") or "127.0.0.1", int(port)
