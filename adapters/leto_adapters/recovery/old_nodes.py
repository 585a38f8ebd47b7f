"""The codes that nodes up to release 0.5 lack, derived from the English text that they send."""

from typing import Final

import attrs

from leto.server.admin.error_codes import ErrorCode
from leto.server.node_info import NodeInfo

_CODE_BY_PHRASE: Final = {
    "still seems to be running": ErrorCode.QUORUM_ALIVE,
    "has not voted": ErrorCode.SURVIVOR_SILENT,
    "ACCEPT-LOSS": ErrorCode.NEWER_ENTRIES,
    "is still running": ErrorCode.SHARD_RUNNING,
}
_CONDITION_BY_PHRASE: Final = {
    "refuses writes until then": "two_clusters=not_serving",
    "would not start again": "reload_failed=problem",
    "its data is only in memory": "directory_deleted=not_serving",
    "is full, so it refuses": "disk_full=problem",
    "is so full that": "disk_full=not_serving",
}


def infer_error_code(message: str) -> ErrorCode | None:
    """Return the code that a newer node adds to this error, or None."""
    return next((code for phrase, code in _CODE_BY_PHRASE.items() if phrase in message), None)


def add_missing_codes(info: NodeInfo) -> NodeInfo:
    """Return an old node's INFO with the codes that a recovery needs, and any other unchanged."""
    if "conditions" in info.fields:
        return info
    text = " ".join([*info.problems, *info.warnings, info.fields.get("two_clusters", "")])
    conditions = [each for phrase, each in _CONDITION_BY_PHRASE.items() if phrase in text]
    codes = {
        "conditions": ",".join(conditions),
        "split_can_be_cancelled": str(int("SPLIT CANCEL" in text)),
    }
    return attrs.evolve(info, fields={**info.fields, **codes})
