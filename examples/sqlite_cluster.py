"""Run the nodes of `sqlite_driver.py`, or send them a request.

A node's name is its address: HOST:PORT, or only PORT on loopback.
"""

import argparse
import itertools
import secrets
import socket
import sqlite3
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from examples import sqlite_driver
from examples.sqlite_driver import address_of

FOUND_HELP = "create a cluster, once; after a lost disk, this would create a second one"


def ask(nodes: Sequence[str], request: str, timeout_s: float = 10) -> str:
    """Send a request to each node in turn, until one gives a final reply, and return that."""
    deadline, addresses = time.monotonic() + timeout_s, itertools.cycle(map(address_of, nodes))
    reason = "no leader replies"
    while time.monotonic() < deadline:
        with socket.socket(type=socket.SOCK_DGRAM) as udp, suppress(OSError):
            udp.settimeout(0.5)
            udp.connect(next(addresses))
            udp.send(request.encode())
            reply = udp.recv(65_535).decode()
            if not reply.startswith("retry: "):
                return reply
            if reply != "retry: not leader":
                reason = reply.removeprefix("retry: ")
        time.sleep(0.02)
    raise TimeoutError(f"{reason}. Is a majority of the nodes running? A write may still count.")


def node_name(text: str) -> str:
    """Return a node's name, or raise `ValueError` if it is no address."""
    address_of(text)
    return text


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser("python -m examples.sqlite_cluster", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    found = commands.add_parser("found", help=FOUND_HELP, description=FOUND_HELP)
    run = commands.add_parser("run", help="run a node; an empty one asks --nodes to add it")
    add = commands.add_parser("add", help="add a number to the total")
    get = commands.add_parser("get", help="read the total")
    members = commands.add_parser("members", help="list the members")
    remove = commands.add_parser("remove", help="remove a member, as after a lost disk")
    add.add_argument("number", type=int)
    for command in found, run:
        command.add_argument("directory", type=Path)
    for command in found, run, remove:
        command.add_argument("name", type=node_name)
    for command in run, add, get, members, remove:
        command.add_argument(
            "--nodes",
            nargs="+",
            type=node_name,
            default=["7001", "7002", "7003"],
            help="the names of the cluster's nodes (default: 7001 7002 7003)",
        )
    return parser.parse_args()


def main(arguments: argparse.Namespace) -> str | None:
    """Perform a command, and return the reply if it is a request."""
    match arguments.command:
        case "found":
            arguments.directory.mkdir(parents=True, exist_ok=True)
            return sqlite_driver.found(arguments.name, arguments.directory)
        case "run":
            arguments.directory.mkdir(parents=True, exist_ok=True)
            return sqlite_driver.main(arguments.name, arguments.nodes, arguments.directory)
        case "add":  # the id makes it safe to repeat the request
            return ask(arguments.nodes, f"{arguments.number} {secrets.token_hex(8)}")
        case "remove":
            return ask(arguments.nodes, f"remove {arguments.name}")
    return ask(arguments.nodes, arguments.command)


if __name__ == "__main__":
    try:
        reply = main(parse_arguments())
    except (OSError, ValueError, sqlite3.Error) as error:
        reply = f"error: {error}"
    if reply and reply.startswith("error: "):
        sys.exit(reply)
    elif reply:
        print(reply)
