"""The processes of a host of the replicated database, as Linux's /proc shows them."""

import fcntl
import socket
from contextlib import suppress
from pathlib import Path

from leto.server.addresses import parse_address
from leto_adapters.cluster_client.connection import Credentials, fetch_info_at


def processes_with_file(prefix):
    """Return the ids of the processes that have a file open whose path starts like this."""
    pids = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            for descriptor in (process / "fd").iterdir():
                with suppress(OSError):
                    if str(descriptor.readlink()).startswith(str(prefix)):
                        pids.add(int(process.name))
    return pids


def node_processes(directory):
    """Return the ids of the node's process and of its supervisor."""
    return processes_with_file(directory / "processes" / "node")


def node_pid(directory):
    """Return the id of the process that runs the node, or that has run it last; 0 if none has."""
    with suppress(FileNotFoundError, ValueError):
        return int((directory / "LOCK").read_text())
    return 0


def is_free(directory, address):
    """Return whether another node could take the directory and the port."""
    try:
        with (directory / "LOCK").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        socket.create_server(("127.0.0.1", parse_address(address).port)).close()
    except OSError:
        return False
    return True


def info_of(address, secret="s3cret"):
    return fetch_info_at(parse_address(address), Credentials(password=secret), 30).fields
