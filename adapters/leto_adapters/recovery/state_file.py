"""The file in which `leto recover` remembers the cluster's nodes between two runs.

It holds only what was observed. The operator's confirmations are not stored, because a file that
was forgotten for weeks must not vouch that a node is stopped.
"""

import json
import os
from pathlib import Path

import attrs
from cattrs import BaseValidationError, Converter

from leto.raft.types import EntryId
from leto_adapters.errors import Failed
from leto_adapters.recovery.observations import Shard


@attrs.frozen
class State:
    """The contents of the file: the value of `--before`, and the shards."""

    before_ms: int | None
    shards: tuple[Shard, ...]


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
    partial = path.with_name(f"{path.name}.partial")
    try:
        with partial.open("w") as file:
            json.dump(_CONVERTER.unstructure(state), file, indent=1)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(path)
    except OSError as error:
        raise Failed(f"cannot write {path}: {error.strerror}; choose another --state") from error
