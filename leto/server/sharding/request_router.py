"""The decision of which shards execute a client's request.

    Request                                         Executed by
    with keys of this shard                         this shard
    with keys of another shard                      that shard, through the `proxy`; or MOVED
    MGET or DEL across slots, if that is enabled    the shards of the keys (`scatter`)
    a pipeline or MSET, with independent shards     the shards of the keys (`scatter`)
    KEYS, FLUSHALL and others, with `-standalone`   all shards (`scatter`)
    a change of users, functions or scripts         all shards (`shared_changes`)

With `-standalone`, a client never gets MOVED, and commands that could answer only for one shard are
rejected.
"""

import enum
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from leto.kv import (
    CHANGE_SETTINGS,
    CHANGE_USERS,
    Command,
    KeyValueMachine,
    in_database,
    unwrap_envelope,
)
from leto.kv.acl import DEFAULT_USER
from leto.kv.errors import too_many_arguments, wrong_arity
from leto.kv.sharding.shard_map import CROSS_SLOT, is_moved
from leto.kv.sharding.slots import SLOT_COUNT, slot_of_request
from leto.resp import ErrorReply, Request
from leto.server.admin.parameters import CROSS_SHARD_COMMANDS, INDEPENDENT_SHARDS
from leto.server.clients.client_modes import ClientMode
from leto.server.clients.connections import ClientConnection
from leto.server.log import errors
from leto.server.log.pending import PendingRead, PendingWrite, unchanged
from leto.server.sharding.log_requests import (
    WHOLE_CLUSTER_COMMANDS,
    command_name_of,
    commands_in,
    concerns_all_keys,
)
from leto.server.sharding.one_shard_features import (
    ONE_SHARD_COMMANDS,
    feature_used_by,
    features_in_use,
)
from leto.server.sharding.proxied_scripts import EVALSHA_COMMANDS
from leto.server.sharding.proxy import ShardProxy
from leto.server.sharding.redirect import Redirector
from leto.server.sharding.scatter import MULTI_KEY_COMMANDS, Scatter
from leto.server.sharding.shared_changes import (
    SHARED_SUBCOMMANDS,
    SharedChanges,
    changes_functions,
)

_SCATTERED_KEYS_MAX: Final = 10_000  # they are divided in one step
_UNSHARDED_KEYLESS_COMMANDS: Final = WHOLE_CLUSTER_COMMANDS | ONE_SHARD_COMMANDS
_KEYLESS_COMMANDS: Final = _UNSHARDED_KEYLESS_COMMANDS | {*SHARED_SUBCOMMANDS}
_SETTINGS_OBSTACLE: Final = "the transaction also has a CONFIG SET: send that on its own"


class Destination(enum.Enum):
    """The place where a request is executed, if that is not this node."""

    ONE_SHARD = enum.auto()
    SEVERAL_SHARDS = enum.auto()


def _is_shared_change(request: Request) -> bool:
    """Return whether a request without a prefix changes users, functions or the script cache."""
    subcommands = SHARED_SUBCOMMANDS.get(command_name_of(request), frozenset())
    return len(request) > 1 and request[1].upper() in subcommands


def _changes_shared_state(command: Request) -> bool:
    return command[0] in (CHANGE_USERS, CHANGE_SETTINGS) or _is_shared_change(command)


def _needs_all_shards(command: Request) -> bool:
    return concerns_all_keys(command) or command_name_of(command) == "swapdb"


def _fail_matching_requests(client: ClientConnection, matches: Callable[[Request], bool]) -> None:
    """Fail those pending reads and writes of a client that contain a matching command."""
    for pending in list(client.pending):
        if isinstance(pending, PendingRead | PendingWrite) and any(
            matches(command) for request in pending.requests for command in commands_in(request)
        ):
            pending.reject(
                errors.SLOTS_CHANGED if isinstance(pending, PendingRead) else errors.UNKNOWN
            )


def _transaction_error(command_name: str) -> ErrorReply:
    return ErrorReply(
        f"ERR {command_name.upper()} concerns all shards, so it cannot be part of a transaction:"
        " send it on its own"
    )


class ShardRouter:
    """The routing of the requests whose commands are in `checked_commands`."""

    def __init__(
        self,
        machine: KeyValueMachine,
        redirector: Redirector,
        proxy: ShardProxy,
        shared_changes: SharedChanges,
        clients: Iterable[ClientConnection],
    ) -> None:
        self.checked_commands = redirector.checked_commands | _UNSHARDED_KEYLESS_COMMANDS
        self._clients = clients
        self._machine = machine
        self._redirector = redirector
        self._proxy = proxy
        self._inbound = proxy.inbound
        self._shared_changes = shared_changes
        self._scatter = Scatter(proxy, machine)
        self._gossip = proxy.routes.gossip
        self._is_standalone = proxy.routes.host.settings.standalone
        self._has_several_shards = False

    def update_checked_commands(self) -> None:
        """Update `checked_commands`, because the shard map or the fence has changed."""
        self._redirector.update_checked_commands()
        shard_map = self._gossip.shard_map or self._machine.shard_map  # the latter while moving
        self._has_several_shards = shard_map is not None and len(shard_map.shards) > 1
        keyless = _KEYLESS_COMMANDS if self._has_several_shards else _UNSHARDED_KEYLESS_COMMANDS
        self.checked_commands = self._redirector.checked_commands | keyless

    def can_skip_routing(
        self, client: ClientConnection, command_name: str, requests: list[Request]
    ) -> bool:
        """Return whether `route` would return None for all these requests of one command."""
        if self._has_several_shards and (
            command_name in _KEYLESS_COMMANDS
            or self._inbound.is_halted(client)
            or self._proxy.is_rerouting(client)
            or (
                command_name in EVALSHA_COMMANDS
                and any(map(self._proxy.scripts.is_missing_in_own_shard, requests))
            )
        ):
            return False
        if command_name in WHOLE_CLUSTER_COMMANDS:
            return not self._inbound.is_from_proxy(client)
        if command_name in ONE_SHARD_COMMANDS:
            return False
        return self._redirector.are_served_here(command_name, requests)

    def route(
        self, client: ClientConnection, command: Command, request: Request
    ) -> Destination | ErrorReply | None:
        """Return where to execute a request, or its error; None if this node serves it.

        Inside MULTI, a command for another shard is queued, because EXEC is routed as a whole.
        """
        inner_request = unwrap_envelope(request)
        if command.name in WHOLE_CLUSTER_COMMANDS and self._expects_other_slots(client):
            return errors.SLOTS_CHANGED
        if (
            self._has_several_shards
            and command.name in _KEYLESS_COMMANDS
            and (outcome := self._route_keyless(client, command.name, inner_request))
        ):
            return outcome
        if command.name in ONE_SHARD_COMMANDS and self._expects_all_shards(client):
            self._count_feature(command.name, inner_request)
        if command.name not in self._redirector.checked_commands:
            return None
        rejection = self._redirector.check_request(command.name, request)
        if rejection is CROSS_SLOT and command.name in MULTI_KEY_COMMANDS:
            return self._route_multi_key(client, command.name, inner_request)
        outcome = self._route_keys(client, rejection, [request])
        if command.name == "session" and self._changes_functions_in_session(client, inner_request):
            return outcome if isinstance(outcome, ErrorReply) else Destination.SEVERAL_SHARDS
        is_queued = outcome is Destination.ONE_SHARD and client.transaction is not None
        return None if is_queued else outcome

    def _count_feature(self, command_name: str, request: Request) -> None:
        if feature := feature_used_by(command_name, request):
            self._redirector.count_feature(feature.name, request)

    def note_features_in_use(self) -> None:
        """Record that the features which clients have turned on are still in use now."""
        for client in self._clients if self._is_standalone else ():
            for feature in features_in_use(client) if self._expects_all_shards(client) else ():
                self._redirector.renew_feature(feature.name)

    def with_proxied_script(self, client: ClientConnection, evalsha: Request) -> Request:
        """Turn an EVALSHA into an EVAL if its script has only been sent to other shards so far."""
        scripts, command = self._proxy.scripts, unwrap_envelope(evalsha)
        if not scripts.is_missing_in_own_shard(command):
            return evalsha
        return *evalsha[: len(evalsha) - len(command)], *scripts.expand(client, command)

    def route_transaction(
        self,
        client: ClientConnection,
        watched: Iterable[tuple[int, bytes]],
        requests: Sequence[Request],
        *,
        changes_settings: bool = False,
    ) -> Destination | ErrorReply | None:
        """Route EXEC or WATCH, as `route` does. A change of settings cannot be proxied."""
        rejection = self._redirector.check_transaction(watched, requests)
        outcome = self._route_keys(client, rejection, requests)
        if outcome is Destination.ONE_SHARD and changes_settings:
            return rejection and self._cannot_proxy_error(rejection, _SETTINGS_OBSTACLE)
        return outcome

    def check_queued_commands(
        self, client: ClientConnection, commands: Iterable[Request]
    ) -> ErrorReply | None:
        """Return the error if a command of a transaction needs all shards, or else None.

        `route` has accepted such a command if it was queued before the cluster split.
        """
        if not (self._has_several_shards and self._expects_all_shards(client)):
            return None
        for command in map(unwrap_envelope, commands):
            command_name = command_name_of(command)
            if command_name in WHOLE_CLUSTER_COMMANDS:
                return _transaction_error(command_name)
            if feature := feature_used_by(command_name, command):
                return feature.error
        return None

    def _route_keys(
        self,
        client: ClientConnection,
        slot_rejection: ErrorReply | None,
        requests: Sequence[Request],
    ) -> Destination | ErrorReply | None:
        """Route requests with keys: return None to serve them, `ONE_SHARD` to proxy, or an error.

        `slot_rejection` is an error such as MOVED, or None if this shard owns the keys. Even then
        they are proxied while earlier requests of the client are being rerouted after a split, to
        keep their order. For the same reason, another node's proxy connection is *halted* after its
        first MOVED: all its later requests are rejected.
        """
        if slot_rejection is None:
            if self._inbound.is_halted(client):
                return errors.SLOTS_CHANGED
            must_wait = self._proxy.is_rerouting(client) and any(
                slot_of_request(request) >= 0 for request in requests
            )
            return Destination.ONE_SHARD if must_wait else None
        if not is_moved(slot_rejection):
            return slot_rejection
        if not self._proxy.serves(client):
            self._inbound.halt(client)
            return slot_rejection
        obstacle = self._proxy.reason_not_to_proxy(client, requests)
        return (
            self._cannot_proxy_error(slot_rejection, obstacle)
            if obstacle
            else Destination.ONE_SHARD
        )

    def _cannot_proxy_error(self, redirect: ErrorReply, obstacle: str) -> ErrorReply:
        """Return the error for a request that cannot be proxied because of `obstacle`.

        That is `redirect`, except with `-standalone`, whose clients cannot follow redirects.
        """
        if not self._is_standalone:
            return redirect
        return ErrorReply(f"ERR this request needs another shard, but {obstacle}")

    def _route_multi_key(
        self, client: ClientConnection, command_name: str, request: Request
    ) -> Destination | ErrorReply:
        """Route one of the `MULTI_KEY_COMMANDS` whose keys are in several slots."""
        is_mset = command_name == "mset"
        if is_mset and len(request) % 2 == 0:
            return wrong_arity(command_name)
        is_enabled = self._is_set(INDEPENDENT_SHARDS) or (
            self._is_set(CROSS_SHARD_COMMANDS) and not is_mset
        )
        if not is_enabled or client.transaction is not None or not self._proxy.serves(client):
            return CROSS_SLOT
        if obstacle := self._proxy.reason_not_to_proxy(client):
            return self._cannot_proxy_error(CROSS_SLOT, obstacle)
        args_max = _SCATTERED_KEYS_MAX * (2 if is_mset else 1)
        if len(request) - 1 > args_max:
            return too_many_arguments(command_name, args_max)
        return Destination.SEVERAL_SHARDS

    def _is_set(self, parameter: bytes) -> bool:
        return self._machine.settings.get(parameter) == b"yes"

    def _route_keyless(
        self, client: ClientConnection, command_name: str, request: Request
    ) -> Destination | ErrorReply | None:
        """Route a command without keys, such as KEYS or ACL, in a cluster of several shards.

        Return `SEVERAL_SHARDS` if all shards must execute it, None if this node serves it alone, or
        an error if it cannot be executed for the whole cluster.
        """
        if command_name in SHARED_SUBCOMMANDS:
            return self._route_shared_change(client, request)
        if not self._expects_all_shards(client):
            return None
        if command_name in ONE_SHARD_COMMANDS:
            feature = feature_used_by(command_name, request)
            return None if feature is None else feature.error
        if client.transaction is not None:
            return _transaction_error(command_name)
        obstacle = self._proxy.reason_not_to_proxy(client)
        return (
            self._cannot_proxy_error(CROSS_SLOT, obstacle)
            if obstacle
            else Destination.SEVERAL_SHARDS
        )

    def _expects_other_slots(self, client: ClientConnection) -> bool:
        """Return whether a client is a proxy that takes this node's data for that of other slots.

        Either of them may have missed a split. A stale read would not wait until it is applied.
        """
        applied_map, known_map = self._machine.shard_map, self._gossip.shard_map
        applied_slots = range(SLOT_COUNT) if applied_map is None else applied_map.own_slots
        if self._inbound.has_outdated_slots(client, applied_slots):
            return True
        known_slots = range(0) if known_map is None else known_map.own_slots
        return self._has_several_shards and self._inbound.has_outdated_slots(client, known_slots)

    def _expects_all_shards(self, client: ClientConnection) -> bool:
        """Return whether a client expects commands such as KEYS to cover all shards."""
        return self._is_standalone and self._proxy.serves(client)

    def _route_shared_change(
        self, client: ClientConnection, request: Request
    ) -> Destination | ErrorReply | None:
        """Route ACL, FUNCTION or SCRIPT, whose changes must reach all shards.

        Return None if this shard alone executes the request, or if it joins a transaction, which
        EXEC routes as a whole.
        """
        shared_changes = self._shared_changes
        is_for_shards = _is_shared_change(request) or self._asks_for_proxied_script(request)
        if not (is_for_shards and shared_changes.must_reach_all_shards(client)):
            return None
        if client.transaction is not None:
            return None
        if (request[1].upper(), *request[2:3]) == (b"SETUSER", DEFAULT_USER):
            return shared_changes.check_default_user(request[3:]) or Destination.SEVERAL_SHARDS
        return Destination.SEVERAL_SHARDS

    def _asks_for_proxied_script(self, request: Request) -> bool:
        is_exists = [word.upper() for word in request[:2]] == [b"SCRIPT", b"EXISTS"]
        return is_exists and any(map(self._proxy.scripts.has, request[2:]))

    def _changes_functions_in_session(self, client: ClientConnection, request: Request) -> bool:
        """Return whether a SESSION request makes a change that must then reach the other shards."""
        shared_changes = self._shared_changes
        return (
            changes_functions(request)
            and client.transaction is None
            and shared_changes.must_reach_all_shards(client)
            and shared_changes.is_state_shared
        )

    def submit_to_several_shards(self, client: ClientConnection, request: Request) -> None:
        """Execute a request whose destination is `SEVERAL_SHARDS`; later requests wait for it."""
        command = unwrap_envelope(request)
        if command_name_of(command) in SHARED_SUBCOMMANDS:
            self._shared_changes.submit(client, command)
        elif command_name_of(command) == "session":
            is_proxied = is_moved(self._redirector.check_slot(slot_of_request(command)))
            self._shared_changes.submit_with_data(
                client, in_database(client.db_index, request), unchanged, is_proxied=is_proxied
            )
        elif command_name_of(command) in MULTI_KEY_COMMANDS:
            self._scatter.submit_by_slot(client, command)
        else:
            self._scatter.submit_to_all_shards(client, command)

    def try_scatter_pipeline(self, client: ClientConnection, pipeline: list[Request]) -> int:
        """Submit the start of a pipeline to all shards at once, if that is enabled.

        The destination of its first request is `ONE_SHARD`. Return how many were submitted.
        """
        is_enabled = self._is_set(INDEPENDENT_SHARDS)
        return self._scatter.submit_pipeline(client, pipeline) if is_enabled else 0

    def on_own_slots_change(self) -> None:
        """Keep clients from taking this shard for the whole cluster, after it has been split.

        Commands such as KEYS and ACL SETUSER fail if they are under way to this shard alone.
        Clients that would miss keyspace events or invalidations are disconnected, and get an error
        when they ask for them again.
        """
        for client in list(self._clients) if self._has_several_shards else ():
            expects_all_shards = self._expects_all_shards(client)
            if expects_all_shards or client.client_mode is ClientMode.SHARD:
                _fail_matching_requests(client, _needs_all_shards)
            if self._shared_changes.must_reach_all_shards(client):
                _fail_matching_requests(client, _changes_shared_state)
            if expects_all_shards and features_in_use(client):
                client.drain_and_close()
