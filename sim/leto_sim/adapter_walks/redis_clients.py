"""The Redis clients of the archive walk, and their reference model.

Each client is a thread with blocking sockets. It keeps its session through all faults and restores.
"""

import socket
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from random import Random
from typing import Final, cast

import attrs

from leto.kv import KeyValueMachine
from leto.resp import (
    OK,
    RESP2,
    ErrorReply,
    Reply,
    ReplyParser,
    Request,
    decode_reply,
    encode_reply,
    encode_request,
)
from leto_sim.adapter_walks.backup_walk import BackupWalk
from leto_sim.adapter_walks.timeline import Reading, Timeline, Write
from leto_sim.systems.servers.disaster_walk.production import SESSION_IDS_ARE_UNIQUE
from leto_sim.systems.servers.model.connection import words
from leto_sim.systems.servers.model.operations import (
    ModelOperation,
    OperationGenerator,
    Wrapping,
)
from leto_sim.world.result import PropertyViolated

KEY_TYPES: Final = ("list", "string", "hash", "scores")

_TOKENS_KEY: Final = b"tokens"
_CONNECT_TIMEOUT_S: Final = 0.5
_REPLY_TIMEOUT_S: Final = 2.0
_SESSION_ATTEMPTS_MAX: Final = 5
_NEW_SESSION_SHARE: Final = 0.2
_WRAPPINGS: Final = (Wrapping.TRANSACTION, Wrapping.SCRIPT, Wrapping.SESSION)


class UnloggedMachine:
    """A key-value machine that executes each command on its own, without a log."""

    def __init__(self, reads: Sequence[Request]) -> None:
        self._reads, self._machine = reads, KeyValueMachine()

    def execute(self, operation: ModelOperation) -> object:
        """Return the replies to the commands that follow the one which appends the token."""
        return _as_parsed(tuple([self._machine.apply(each, 0) for each in operation.commands[1:]]))

    def contents(self) -> object:
        return _as_parsed(tuple([self._machine.read(read, 0) for read in self._reads]))


def _as_parsed(reply: Reply) -> Reply:
    return decode_reply(encode_reply(reply, RESP2))


class RedisConnection:
    """A blocking connection to a node. All methods raise `OSError` if it fails or times out."""

    def __init__(self, node: str, port: int) -> None:
        self.node = node
        self._socket = socket.create_connection((node, port), _CONNECT_TIMEOUT_S)
        self._socket.settimeout(_REPLY_TIMEOUT_S)
        self._parser = ReplyParser()

    def close(self) -> None:
        self._socket.close()

    def call(self, *requests: Request) -> Reply:
        """Send requests, and return the last reply. Send no more if MULTI is rejected."""
        if len(requests) > 1 and (reply := self.call(requests[0])) != OK:
            return reply
        pipeline, replies = requests[1:] or requests, list[Reply]()
        self._socket.sendall(b"".join(map(encode_request, pipeline)))
        while len(replies) < len(pipeline):
            if not (data := self._socket.recv(1 << 16)):
                raise ConnectionError("the node has closed the connection")
            self._parser.feed(data)
            replies += self._parser.take(len(pipeline))
        return replies[-1]

    def read_all(self, reads: Sequence[Request]) -> Reading | None:
        """Read the tokens and all keys in one transaction; return None if that is rejected."""
        all_tokens = (b"LRANGE", _TOKENS_KEY, b"0", b"-1")
        match self.call(words("MULTI"), all_tokens, *reads, words("EXEC")):
            case (tuple(tokens), *contents):
                return Reading(
                    self.node, [cast("bytes", token).decode() for token in tokens], tuple(contents)
                )
        return None


@attrs.define(eq=False)
class SiteClient:
    """A client that reads and writes at one node, and repeats a session's write at any node.

    Args:
        walk: The walk, which has the timeline.
        node: The name of the client's usual node.
        generator: The source of operations, which all clients share.
        session_owners: The client of each session that any client has had.
        rng: The source of its choices.
    """

    _walk: BackupWalk
    _node: str
    _generator: OperationGenerator
    _session_owners: dict[int, object]
    _rng: Random
    _session_id: int | None = None
    _sequence_number: int = 0
    # A connection stays with the cluster that has accepted it, even if that is replaced.
    _connections: dict[str, tuple[RedisConnection, Timeline]] = attrs.Factory(dict)

    def run(self) -> None:
        """Send writes and reads alternately until the run ends."""
        with self._walk.system.failing_the_run():
            while True:
                for send_request in (self._write, self._read):
                    time.sleep(self._rng.uniform(0, 2 * self._walk.client_pause_s))
                    try:
                        send_request()
                    except OSError:
                        self._disconnect()

    def _connect(self, node: str) -> tuple[RedisConnection, Timeline]:
        if node not in self._connections:
            self._connections[node] = RedisConnection(node, self._walk.port), self._walk.timeline
        return self._connections[node]

    def _disconnect(self) -> None:
        while self._connections:
            self._connections.popitem()[1][0].close()

    def _read(self) -> None:
        walk, (connection, timeline) = self._walk, self._connect(self._node)
        sent_at_us, length = walk.scheduler.now, timeline.length
        if (reading := connection.read_all(self._generator.reads)) is not None:
            timeline.on_read(reading, length)
            walk.read_sent_at_us[self._node] = sent_at_us

    def _write(self) -> None:
        """Send a random write, which begins with the command that appends its token."""
        rng, wrapping = self._rng, self._rng.choice(_WRAPPINGS)
        is_in_session = wrapping is Wrapping.SESSION
        drawn = self._generator.draw(
            rng, 0, Wrapping.SCRIPT if is_in_session else wrapping, may_publish=False
        )
        operation = attrs.evolve(
            drawn,
            commands=[(b"RPUSH", _TOKENS_KEY, drawn.token), *drawn.commands],
            keys=[_TOKENS_KEY, *drawn.keys],
            writes=True,
        )
        connection, timeline = self._connect(self._node)
        token = operation.token.decode()
        self._walk.writes[token] = Write(operation, self._walk.scheduler.now)
        if is_in_session:
            self._write_in_session(operation)
            return
        reply = connection.call(*operation.requests(rng))
        self._on_reply(operation, reply, connection.node, timeline)
        if isinstance(reply, ErrorReply) and not reply.message.startswith("UNKNOWN"):
            timeline.on_rejected(token)

    def _write_in_session(self, operation: ModelOperation) -> None:
        """Send a write in the client's session, and repeat it until its outcome is known."""
        if self._session_owners.get(self._session_id or 0) is not self:
            self._session_id = None  # the operator has restarted the clients
        if self._session_id is None or self._rng.random() < _NEW_SESSION_SHARE:
            self._open_session()
        if self._session_id is None:
            return
        self._sequence_number += 1
        numbers = self._session_id, self._sequence_number, self._sequence_number
        (script,), node = operation.requests(self._rng), self._node
        request = b"SESSION", b"PERFORM", *[b"%d" % number for number in numbers], *script
        for _ in range(_SESSION_ATTEMPTS_MAX):
            try:
                connection, timeline = self._connect(node)
                reply = connection.call(request)
            except OSError:
                self._disconnect()
            else:
                self._on_reply(operation, reply, node, timeline)
                if not isinstance(reply, ErrorReply) or reply.message.startswith("NOSCRIPT"):
                    return
                if reply.message.startswith("NOSESSION"):
                    self._session_id = None
                    return
            node = self._rng.choice(self._walk.system.nodes).name
            time.sleep(self._walk.client_pause_s)

    def _open_session(self) -> None:
        reply = self._connect(self._node)[0].call(words("SESSION REGISTER"))
        if isinstance(reply, int):
            if reply in self._session_owners:
                explanation = f"{self._node} hands out the session {reply} again"
                raise PropertyViolated(SESSION_IDS_ARE_UNIQUE, explanation, node=self._node)
            self._session_owners[reply] = self
            self._session_id, self._sequence_number = reply, 0

    def _on_reply(
        self, operation: ModelOperation, reply: Reply, node: str, timeline: Timeline
    ) -> None:
        self._walk.system.log(f"{node} answers {operation} with {reply!r:.100}")
        if not isinstance(reply, ErrorReply):
            results = operation.results_in(reply)
            # A reply of another shape, such as one meant for another client, fails the check.
            match results:
                case (int(position), *others):
                    timeline.on_acknowledged(
                        operation.token.decode(), position, tuple(others), node
                    )
                case _:
                    timeline.on_acknowledged(operation.token.decode(), 1, results, node)


def call_once(node: str, port: int, request: Request) -> Reply:
    """Send one request on a connection of its own; return None if there is no reply."""
    with suppress(OSError), closing(RedisConnection(node, port)) as connection:
        return connection.call(request)
    return None
