"""The file in which `leto recover` remembers the cluster's nodes between two runs.

It holds only what was observed. The operator's confirmations are not stored, because a file that
was forgotten for weeks must not vouch that a node is stopped.
"""

import json
from pathlib import Path

import attrs
from cattrs import BaseValidationError, Converter

from leto.lineage import related_cluster_ids
from leto.raft.types import EntryId
from leto_adapters.archive.folders import format_time
from leto_adapters.errors import Failed
from leto_adapters.recovery.observations import Observations, Request, Shard
from leto_adapters.recovery.planner import make_plan
from leto_adapters.recovery.shards import follow_rebuild
from leto_adapters.stored_files.atomic import replace_file


@attrs.frozen
class State:
    """The contents of the file.

    Attributes:
        before_ms: The value of `--before`.
        shards: The shards.
        history_names: The values of `--history`.
        is_data_recovered: Whether it only remains to start nodes. The operator may well do that
            without running the command again, so the file must not steer a later recovery.
    """

    before_ms: int | None
    shards: tuple[Shard, ...]
    history_names: tuple[str, ...] = ()
    is_data_recovered: bool = False


_CONVERTER = Converter()
_CONVERTER.register_unstructure_hook(range, lambda slots: [slots.start, slots.stop])
_CONVERTER.register_structure_hook(range, lambda bounds, _: range(*bounds))
_CONVERTER.register_unstructure_hook(EntryId, lambda entry_id: [entry_id.term, entry_id.index])
_CONVERTER.register_structure_hook(EntryId, lambda numbers, _: EntryId(*map(int, numbers)))


def load_state(path: Path) -> State | None:
    """Read the file; return None if there is none.

    Raises:
        Failed: The file has other contents.
    """
    try:
        return _CONVERTER.structure(json.loads(path.read_bytes()), State)
    except FileNotFoundError:
        return None
    except (ValueError, TypeError, BaseValidationError) as error:
        raise Failed(
            f"{path} is not a state file of leto recover: delete it, or choose another --state"
        ) from error


def save_state(path: Path, state: State) -> None:
    """Replace the file atomically.

    Raises:
        Failed: The file cannot be written.
    """
    content = json.dumps(_CONVERTER.unstructure(state), indent=1).encode()
    try:
        replace_file(path, content, mode=0o666)
    except OSError as error:
        raise Failed(f"cannot write {path}: {error.strerror}; choose another --state") from error


def resume(
    state: State, path: Path, observations: Observations, request: Request
) -> tuple[Shard, ...]:
    """Return the shards to remember from the file at `path`; none if its recovery is over.

    A new `--before` applies to all shards, and so does a new `--history` after a recovery.

    Raises:
        Failed: A rollback has not restored all shards yet, and the request lacks its moment.
    """
    shards = tuple([follow_rebuild(shard, observations) for shard in state.shards])
    is_over = state.is_data_recovered or all(
        _has_been_rebuilt(shard, observations) for shard in shards
    )
    has_new_moment = request.before_ms not in {None, state.before_ms}
    has_new_history = is_over and not request.history_names.issubset(state.history_names)
    if request.before_ms is not None and not (has_new_moment or has_new_history):
        return shards
    if is_over and _has_new_disaster(state, observations):
        return ()
    if has_new_moment or has_new_history:
        return tuple(
            [
                attrs.evolve(shard, is_rolled_back=False, is_history_chosen=False, rebuild=None)
                for shard in shards
            ]
        )
    if state.before_ms is not None and not is_over:
        raise Failed(
            f"a recovery with --before {format_time(state.before_ms)} is unfinished. With that flag,"
            f" it continues, and loses all later writes. If you have finished or abandoned it, delete {path}"
        )
    return shards


def _has_new_disaster(state: State, observations: Observations) -> bool:
    """Return whether a cluster whose data was recovered needs another recovery."""
    plan = make_plan(observations, Request())
    if not (plan.steps or plan.needs or state.history_names):
        # The recovery is complete. Its shards would keep the planner from doubting their history.
        plan = make_plan(attrs.evolve(observations, remembered=()), Request())
    return plan.recovers_data


def _has_been_rebuilt(shard: Shard, observations: Observations) -> bool:
    """Return whether a shard's new first node runs, or has run long enough to be archived."""
    if shard.rebuild is None:
        return shard.is_rolled_back
    return any(
        source.cluster_id not in shard.rebuild.existing_ids
        and shard.shard_id in related_cluster_ids(source.lineage)
        for source in observations.sources
    )
