"""The codes by which tools tell apart the errors of admin commands that all begin with `ERR`.

A code appears in square brackets within the message, so the words around it may change.
"""

from enum import StrEnum


class ErrorCode(StrEnum):
    """A reason for a rejection. Tools of other releases read the values, so never change one."""

    QUORUM_ALIVE = "[quorum_alive]"
    SURVIVOR_SILENT = "[survivor_silent]"
    NEWER_ENTRIES = "[newer_entries]"
    SHARD_RUNNING = "[shard_running]"
