"""The scripts that this node has passed on to other shards.

A client sends a script once with EVAL, and then uses EVALSHA for any keys. But only the shard of
the first keys stores the script. So this node remembers it too, and turns an EVALSHA into an EVAL
if the shard that executes it may lack the script. A retry after NOSCRIPT would be too late for a
transaction, and for the requests behind it in a pipeline.

The cache is not replicated, so an EVAL never waits for a shard that it does not use.
"""

from collections.abc import Sequence
from typing import Final

from leto.kv import KeyValueMachine
from leto.kv.lua.compiler import sha1_hex
from leto.resp import Reply, Request
from leto.server.clients.connections import ClientConnection
from leto.server.sharding.routes import Routes

EVALSHA_COMMANDS: Final = frozenset({"evalsha", "evalsha_ro"})

_CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
_SCRIPT_BYTES: Final = 200  # the memory of a cached script, apart from its source
_EVALSHA_TO_EVAL: Final = {b"EVALSHA": b"EVAL", b"EVALSHA_RO": b"EVAL_RO"}
_ABORTED_PREFIXES: Final = (b"*-1", b"_", b"-")  # of the reply to EXEC
_COMPILE_ERROR: Final = b"-ERR Error compiling script"


class ProxiedScripts:
    """A cache of sources by their digests, which evicts the one that was used longest ago."""

    def __init__(self, machine: KeyValueMachine, routes: Routes) -> None:
        self._machine = machine
        self._routes = routes
        self._sources: dict[bytes, bytes] = {}
        self._size_bytes = 0

    def remember(self, command: Request) -> None:
        """Cache the script of an EVAL. Ignore any other command."""
        if command[0].upper() == b"EVAL":
            self._add(command[1])

    def _add(self, source: bytes) -> None:
        if len(source) > _CACHE_BYTES_MAX // 2:
            return
        digest = sha1_hex(source)
        if self._sources.pop(digest, None) is None:
            self._size_bytes += _SCRIPT_BYTES + len(source)
        self._sources[digest] = source
        while self._size_bytes > _CACHE_BYTES_MAX:
            self._size_bytes -= _SCRIPT_BYTES + len(self._sources.pop(next(iter(self._sources))))

    def on_reply(self, commands: Sequence[Request], reply: bytes) -> None:
        """Cache the scripts of a proxied command or transaction, unless they have not compiled."""
        if len(commands) > 1 and reply.startswith(_ABORTED_PREFIXES):
            return
        for command in commands:
            if command[0].upper() == b"EVAL" and _COMPILE_ERROR not in reply:
                self._add(command[1])
            elif command[0].upper() == b"SCRIPT" and sha1_hex(command[-1]) in reply:
                self._add(command[-1])  # a SCRIPT LOAD that has succeeded

    def clear(self) -> None:
        """Forget all scripts, because this shard has, or may have, executed SCRIPT FLUSH."""
        self._sources, self._size_bytes = {}, 0

    def has(self, digest: bytes) -> bool:
        """Return whether this node has passed on the script with this digest."""
        return bool(self._sources) and digest.lower() in self._sources

    def is_missing_in_own_shard(self, evalsha: Request) -> bool:
        """Return whether this node has the script of an EVALSHA, but its own shard does not."""
        return self.has(evalsha[1]) and self._machine.cached_script(evalsha[1]) is None

    def expand(self, client: ClientConnection, command: Request) -> Request:
        """Replace an EVALSHA with the equivalent EVAL.

        The command is returned unchanged if the script is not known here, or if the user may not
        run EVAL.
        """
        eval_name = _EVALSHA_TO_EVAL.get(command[0].upper())
        if eval_name is None:
            return command
        source = self._sources.get(command[1].lower()) or self._machine.cached_script(command[1])
        if source is None:
            return command
        expanded = (eval_name, source, *command[2:])
        return expanded if self._routes.may_run(client, expanded) else command

    def add_to_exists_reply(self, digests: Request, reply: Reply) -> Reply:
        """Add the scripts in this cache to the own shard's reply to SCRIPT EXISTS."""
        if not isinstance(reply, tuple):
            return reply
        pairs = zip(digests, reply, strict=True)
        return tuple([1 if self.has(digest) else exists for digest, exists in pairs])
