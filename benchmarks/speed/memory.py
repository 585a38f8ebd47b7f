"""The resident memory that a key of each type takes in a node, beside redis-server.

Keys have 12 bytes, strings 100 bytes, and fields, values and members 16 bytes. A row is the growth
of the process while its keys are added. Each row has a new process, because it would otherwise
reuse memory that an earlier row has freed. The node's cache of the log and its table of keys are
filled first, so that their fixed sizes do not count.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from benchmarks.support.client import Client, number
from benchmarks.support.cluster import Node, RedisServer, one_node, redis_server, scratch_directory
from benchmarks.support.processes import Program
from benchmarks.support.report import (
    REDIS,
    add_installations_flag,
    installations_by_name,
    markdown_table,
    parser,
    run,
)

WITHIN_S: Final = 3600
_ELEMENTS_PER_PIPELINE: Final = 1_000
_WARM_UP_KEYS: Final = 100_000
_WARM_UP_LOG_BYTES: Final = 40_000_000
_WARM_UP_VALUE: Final = "w" * 20_000
_COMMANDS: Final = {"hash": "HSET", "list": "RPUSH", "set": "SADD", "sorted set": "ZADD"}
_ELEMENT_COUNTS: Final = (3, 100, 1_000)
_TTL_S: Final = "86400"


@attrs.frozen
class Shape:
    """The type and the size of the values in one row."""

    type_name: str
    element_count: int
    has_ttl: bool = False

    def write_commands(self, key_number: int) -> list[list[str]]:
        """Return the commands that create the key with this number."""
        key = f"key:{key_number:08}"
        if self.type_name == "string":
            return [["SET", key, "v" * 100, *(["EX", _TTL_S] if self.has_ttl else [])]]
        command = [_COMMANDS[self.type_name], key]
        for index in range(self.element_count):
            element = f"{key_number:08}:{index:07}"
            prefixes = {"hash": [f"field:{index:010}"], "sorted set": [str(index)]}
            command += [*prefixes.get(self.type_name, []), element]
        return [command, ["EXPIRE", key, _TTL_S]] if self.has_ttl else [command]

    def __str__(self) -> str:
        """Return the label of the row."""
        is_string = self.type_name == "string"
        label = "string" if is_string else f"{self.type_name} of {self.element_count:,}"
        return f"{label} with a TTL" if self.has_ttl else label


@attrs.frozen(kw_only=True)
class ServerMemory:
    """The memory of one server."""

    empty_bytes: int
    warm_bytes: int  # after the warm-up
    bytes_per_key: Mapping[str, int]  # by shape
    counted_bytes_per_key: Mapping[str, int]  # the server's own figure, for `maxmemory`


@attrs.frozen(kw_only=True)
class Memory:
    """The result of the benchmark."""

    servers: Mapping[str, ServerMemory]  # the installations of Leto, and then redis-server
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return a table with a row for each shape, and the sizes of the empty servers."""
        first_name, first = next(iter(self.servers.items()))
        columns = [server.bytes_per_key for server in self.servers.values()]
        rows = [
            [shape, *[f"{column[shape]:,}" for column in (*columns, first.counted_bytes_per_key)]]
            for shape in first.bytes_per_key
        ]
        sizes = [
            f"{name} takes {server.empty_bytes / 1e6:.0f} MB when it is empty,"
            f" and {server.warm_bytes / 1e6:.0f} MB after the warm-up."
            for name, server in self.servers.items()
        ]
        header = ["Bytes per key", *self.servers, f"counted by {first_name}"]
        return [*markdown_table(header, rows), "", *sizes]


def measure(
    parent: Path | None, *, element_count: int, installations: Mapping[str, Path | None]
) -> Memory:
    """Write about `element_count` elements of each shape to a node of each Leto, and to Redis."""
    servers = {
        name: _measure_server(partial(one_node, leto=leto), parent, element_count)
        for name, leto in installations.items()
    }
    servers[REDIS] = _measure_server(partial(redis_server, syncs=False), parent, element_count)
    return Memory(servers=servers)


def _measure_server(
    start: Callable[[Path], AbstractContextManager[Node | RedisServer]],
    parent: Path | None,
    element_count: int,
) -> ServerMemory:
    """For each shape, start a server in a new directory, warm it up, and add the keys."""
    shapes = [Shape("string", 1)]
    shapes += [Shape(type_name, count) for type_name in _COMMANDS for count in _ELEMENT_COUNTS]
    shapes += [Shape("string", 1, has_ttl=True), Shape("hash", 3, has_ttl=True)]
    resident: dict[str, int] = {}
    counted: dict[str, int] = {}
    empty_bytes = warm_bytes = 0  # about the same in each process
    for shape in shapes:
        keys = range(max(element_count // shape.element_count, 1))
        with scratch_directory(parent) as scratch, start(scratch) as server:
            program, port = server.program, server.port
            empty_bytes = program.memory_bytes()
            _warm_up(port)
            warm_bytes, counted_bytes_before = program.memory_bytes(), _read_counted_bytes(port)
            resident[str(shape)] = _measure_bytes_per_key(program, port, shape, keys)
            counted[str(shape)] = (_read_counted_bytes(port) - counted_bytes_before) // len(keys)
    return ServerMemory(
        empty_bytes=empty_bytes,
        warm_bytes=warm_bytes,
        bytes_per_key=resident,
        counted_bytes_per_key=counted,
    )


def _warm_up(port: int) -> None:
    """Fill the table of keys, and the part of the log that a node keeps in memory."""
    with Client(port) as client:
        for first in range(0, _WARM_UP_KEYS, _ELEMENTS_PER_PIPELINE):
            keys = [f"warm:{first + offset}" for offset in range(_ELEMENTS_PER_PIPELINE)]
            client.call("MSET", *[word for key in keys for word in (key, "w")])
        for _ in range(_WARM_UP_LOG_BYTES // len(_WARM_UP_VALUE)):
            client.call("SET", "warm", _WARM_UP_VALUE)


def _measure_bytes_per_key(server: Program, port: int, shape: Shape, key_numbers: range) -> int:
    """Create keys of one shape, and return the growth of the server's memory for each of them."""
    keys_per_pipeline = max(_ELEMENTS_PER_PIPELINE // shape.element_count, 1)
    bytes_before = server.memory_bytes()
    with Client(port) as client:
        for start in range(0, len(key_numbers), keys_per_pipeline):
            numbers = key_numbers[start : start + keys_per_pipeline]
            client.call_many(
                [command for each in numbers for command in shape.write_commands(each)]
            )
    return (server.memory_bytes() - bytes_before) // len(key_numbers)


def _read_counted_bytes(port: int) -> int:
    """Return a server's estimate of the size of its data."""
    with Client(port) as client:
        return number(client.information("memory").get("used_memory_dataset"))


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--elements",
        "--keys",
        type=int,
        default=1_000_000,
        metavar="N",
        help="the strings or elements of each row (default: a million)",
    )
    add_installations_flag(flags)
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            element_count=arguments.elements,
            installations=installations_by_name(arguments.leto),
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
