"""`leto backup`: one file with all data of a running cluster.

Responsible for choosing the node of each group that gives it, a follower if there is one, and for fetching it a
piece at a time (`leto.server.admin.backups`). The file is `leto_adapters.commands.backup_file`'s business.
"""

import sys
import time
from argparse import Namespace
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from typing import Final, TypeAlias

from leto.kv.sharding.slots import SLOT_COUNT
from leto.resp import ErrorReply, Reply
from leto.server.addresses import parse_address
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup_file import Description, write_backup
from leto_adapters.commands.shards import ALL_SLOTS, Shard, parse_other_shards, parse_slot_range
from leto_adapters.commands.status import parse_members
from leto_adapters.commands.subcommand import Client, Credentials, Failed, Unreachable

ATTEMPTS_MAX: Final = 3  # since a node may stop meanwhile, and another one is elected
RETRY_DELAY_S: Final = 2.0

_OLD_NODE_ERRORS: Final = ("ERR unknown subcommand", "ERR wrong number of arguments")
_PROGRESS_EVERY_S: Final = 0.5


BackupConsumer: TypeAlias = Callable[[Sequence[Description], Iterator[tuple[int, bytes]]], int]
"""Takes the description of each group, and all pieces with the numbers of their groups; returns an exit code."""


class NoLeaderYet(Failed):
    """There is no leader, which lasts a second or two as a rule."""


def main(arguments: Sequence[str]) -> int:
    """Write a backup; 0 if the file is there and was read back."""
    parser = subcommand.Parser("backup")
    parser.add_path(
        "file", "file to write; an old file is replaced only when the new one is complete"
    )
    parser.add_switch(
        "--local",
        "save only the data of the node at --address, without asking a leader or other groups; recent writes may be missing",
    )
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)

    def back_up(descriptions: Sequence[Description], pieces: Iterator[tuple[int, bytes]]) -> int:
        for written in write_backup(options.file, descriptions, pieces):
            print(
                f"{options.file}: {describe_backup(written.description)}; {written.size_bytes} bytes, read back and whole"
            )
        return 0

    return subcommand.run("backup", lambda: fetch_backup(options, back_up, is_local=options.local))


def describe_backup(told: Description) -> str:
    """What a copy of one group holds, and from which node it comes."""
    slots = told.get("slots", ALL_SLOTS)
    of_slots = "" if slots == ALL_SLOTS else f" of the slots {slots}"
    return f"{told['keys']} keys{of_slots} as of entry {told['index']}, from {told['node']}"


def fetch_backup(
    options: Namespace, take: BackupConsumer, *, is_local: bool = False, is_dump: bool = False
) -> int:
    """Have all data of a cluster taken, again if a node is lost meanwhile.

    Raises:
        Failed: no node gives it.
    """
    access = subcommand.load_credentials(options)
    subcommand.connect(options.address, access).close()  # what is wrong there is told at once
    words = [word for word, is_said in (("LOCAL", is_local), ("RDB", is_dump)) if is_said]

    def fetch_once() -> int:
        with ExitStack() as connections:
            sources = [connections.enter_context(subcommand.connect(options.address, access))]
            if not is_local:
                groups = parse_other_shards(subcommand.fetch_info(sources[0]))
                sources += [
                    connections.enter_context(_connect_to_shard(one, access)) for one in groups
                ]
                followers = [_connect_to_follower(source, access) or source for source in sources]
                sources = [connections.enter_context(source) for source in followers]
            for source in sources:  # all groups freeze their data at about the same moment
                source.send([subcommand.make_request("RAFT", "BACKUP", "BEGIN", *words)])
            descriptions = [_receive_description(source) for source in sources]
            if not is_local:
                _check_slots(descriptions)
            return take(descriptions, _fetch_chunks(sources))

    for _ in range(ATTEMPTS_MAX - 1):
        with suppress(NoLeaderYet, Unreachable):
            return fetch_once()
        time.sleep(RETRY_DELAY_S)
    return fetch_once()


def _connect_to_shard(group: Shard, access: Credentials) -> Client:
    try:
        if group.nodes:
            return subcommand.connect(group.nodes.values(), access)
        raise Failed(f"no node is known for the slots {group.slots}")
    except Unreachable as unreachable:
        raise Unreachable(f"the group of the slots {group.slots}: {unreachable}") from unreachable


def _check_slots(descriptions: Sequence[Description]) -> None:
    """Each slot must be in exactly one copy: a group may have divided since the first node was asked."""
    slots = [
        slot
        for told in descriptions
        for slot in parse_slot_range(str(told.get("slots", ALL_SLOTS)))
    ]
    if sorted(slots) != list(range(SLOT_COUNT)):
        raise NoLeaderYet("a group is being divided: try again in a moment")


def _connect_to_follower(first: Client, access: Credentials) -> Client | None:
    """A connection to a member that does not lead, and so has time; None if that is the first."""
    told = subcommand.fetch_info(first)
    if told.get("raft_role") != "leader":
        return None
    for member in parse_members(told, first.address):
        address = parse_address(member.address)
        is_other = member.node_id != told["node_id"] and member.member_role != "dividing"
        if member.link != "up" or not is_other or address is None:
            continue
        with suppress(Failed):
            client = Client(address, access)
            if subcommand.fetch_info(client).get("node_id") == member.node_id:
                return client
            client.close()
    return None


def _receive_description(source: Client) -> Description:
    """Read the answer to RAFT BACKUP BEGIN."""
    (reply,) = source.receive(1)
    if isinstance(reply, ErrorReply) and reply.message.startswith(_OLD_NODE_ERRORS):
        raise Failed(f"the node at {source.address} is of a Leto that has none: upgrade it")
    if isinstance(reply, ErrorReply):
        is_passing = reply.message.startswith(("CLUSTERDOWN", "LOADING"))
        raise (NoLeaderYet if is_passing else Failed)(f"{source.address} answers: {reply.message}")
    told = _parse_fields(reply)
    taken = datetime.fromtimestamp(int(told["unix_ms"]) // 1000, UTC)
    return {**told, "time": taken.isoformat().replace("+00:00", "Z")}


def _parse_fields(reply: Reply) -> Mapping[str, str | int]:
    assert isinstance(reply, tuple), "RESP2 has no maps"
    names, values = reply[::2], reply[1::2]
    return {
        name.decode(): value.decode() if isinstance(value, bytes) else value
        for name, value in zip(names, values, strict=True)
        if isinstance(name, bytes) and isinstance(value, bytes | int)
    }


def _fetch_chunks(sources: Sequence[Client]) -> Iterator[tuple[int, bytes]]:
    """Ask the groups in turns: a node gives up a copy for which no client asks."""
    size_bytes, shown_at, is_shown = 0, time.monotonic(), sys.stderr.isatty()
    unfinished = deque(enumerate(sources))
    while unfinished:
        number, source = unfinished.popleft()
        piece = source.execute_checked("RAFT", "BACKUP", "NEXT")
        if piece is None:
            continue
        unfinished.append((number, source))
        if not isinstance(piece, bytes):
            raise Unreachable(f"{source.address} does not answer as a node of Leto does")
        size_bytes += len(piece)
        yield number, piece
        if is_shown and time.monotonic() - shown_at > _PROGRESS_EVERY_S:
            shown_at = time.monotonic()
            print(f"\r{size_bytes / 1e6:.0f} MB ", end="", file=sys.stderr, flush=True)
    if is_shown:
        print("\r", end="", file=sys.stderr)
