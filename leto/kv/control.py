"""The handlers of control commands, which servers (not clients) write into the log.

Each handler gets the arguments after the command's name.

`leto.control_commands` and `leto.kv.requests.envelope` give their formats. The machine itself
dispatches the three that contain other requests: TRANSACTION, OUTCOME and FORWARDED.
"""

from collections.abc import Callable
from typing import Final

from leto.control_commands import CLOCK, EPOCH, LEVEL, parse_level
from leto.kv.requests.envelope import CHANGE_SETTINGS, CHANGE_USERS, COMPARE, EVICT, RELAYED
from leto.kv.sharding.changes import CHANGE_SHARD_MAP
from leto.kv.sharding.shared_state import (
    ADOPT,
    CHANGE_SHARED_STATE,
    MERGE,
    OVERRIDE,
    RECORD,
    RELEASE,
    RESET,
    STAMP,
    decode_stored_state,
)
from leto.kv.state import KeyValueState
from leto.levels import COMMAND_LEVEL, EPOCHS_LEVEL
from leto.resp import OK, Reply, Request
from leto.steps import Incremental, Steps

type ControlHandler = Callable[[KeyValueState, Request], Reply | Incremental[Reply]]
"""A function that executes a control command, given the arguments after its name."""


def _raise_level(state: KeyValueState, args: Request) -> Reply:
    """Raise the cluster's command level to `args[0]`; never lower it.

    Raises:
        ValueError: A later release has written the log. The node must stop.
    """
    level = parse_level(args[0])
    if level > COMMAND_LEVEL:
        raise ValueError(f"command level {level} needs a later version of Leto")
    state.set_command_level(max(level, state.command_level))
    state.track_deviations()
    return OK


def _change_users(state: KeyValueState, args: Request) -> Reply:
    """Apply a change to the ACL users."""
    return state.change_users(args)


def _change_settings(state: KeyValueState, args: Request) -> Reply:
    """Store the cluster-wide settings in `args`, which alternate between names and values."""
    state.change_settings(dict(zip(args[::2], args[1::2], strict=True)))
    return OK


def _change_shard_map(state: KeyValueState, args: Request) -> Reply:
    """Apply a change to the map of shards and their hash slots."""
    state.change_shard_map(args)
    return OK


def _change_shared_state(state: KeyValueState, args: Request) -> Reply:
    """Execute one of the requests that `leto.kv.sharding.shared_state` lists."""
    subcommand, stored = args[0], state.stored_shared_state
    if subcommand == STAMP:
        state.stamp_shared_state()
        return stored.load().encode()
    if subcommand == RECORD:
        changes_users = stored.has_stray_users
        stored.store(stored.load())
        if changes_users:
            state.on_shared_state_replaced(stored.version.number)
        return stored.load().encode()
    if subcommand == ADOPT:
        state.adopt_shared_state(decode_stored_state(args[1]))
        return OK
    if subcommand == OVERRIDE:
        return state.override_shared_state(args[1:])
    if subcommand == MERGE:
        stored.merge(decode_stored_state(args[1]).deviations)
        state.stamp_shared_state()
    elif subcommand == RELEASE:
        stored.release(zip(map(bytes.decode, args[1::2]), args[2::2], strict=True))
    else:
        assert subcommand == RESET, "only nodes write these requests"
        stored.reset_overrides()
    state.on_shared_state_replaced(state.unix_ms)
    return OK


def _correct_clock(state: KeyValueState, args: Request) -> Incremental[Reply]:
    """Set the offset from log timestamps to Unix time to `args[0]` milliseconds."""
    return Incremental(_ok_after(state.correct_time(int(args[0]))))


def _begin_epoch(state: KeyValueState, args: Request) -> Reply:
    """End all sessions after a recovery at the time `args[0]`, unless old nodes would keep them."""
    if state.command_level >= EPOCHS_LEVEL:
        state.session_table().begin_epoch(int(args[0]))
    return OK


def _check_consistency(state: KeyValueState, args: Request) -> Incremental[Reply]:
    """Start a comparison of the replicas. `args` are the check's id and the nodes to repair."""
    check_id, *nodes_to_repair = map(int, args)
    return Incremental(_ok_after(state.run_consistency_check(check_id, nodes_to_repair)))


def _publish_relayed(state: KeyValueState, args: Request) -> Reply:
    """Deliver another shard's Pub/Sub message. `args` are the command name, channel and message."""
    state.hooks.publish(args[1], args[2], args[0].upper() == b"SPUBLISH")
    return OK


def _evict(state: KeyValueState, args: Request) -> Reply:
    """Evict keys from the database `args[0]`, unless they changed since the leader chose them.

    The other arguments alternate between keys and their tokens. A token is a fingerprint of the
    key's value and expiry time, as for WATCH.
    """
    for key, token in zip(args[1::2], args[2::2], strict=True):
        state.evict_if_allowed(int(args[0]), key, token)
    return OK


def _ok_after(steps: Steps[None]) -> Steps[Reply]:
    yield from steps
    return OK


CONTROL_HANDLERS: Final[dict[bytes, ControlHandler]] = {
    LEVEL: _raise_level,
    CHANGE_USERS: _change_users,
    CHANGE_SETTINGS: _change_settings,
    CHANGE_SHARD_MAP: _change_shard_map,
    CHANGE_SHARED_STATE: _change_shared_state,
    CLOCK: _correct_clock,
    EPOCH: _begin_epoch,
    COMPARE: _check_consistency,
    EVICT: _evict,
    RELAYED: _publish_relayed,
}
