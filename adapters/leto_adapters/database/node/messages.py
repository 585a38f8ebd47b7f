"""The server's messages in the words of the database, which has no flags and no keys."""

import logging
import re
from typing import Final

from leto.server.admin.condition import Severity
from leto.server.admin.health import find_conditions
from leto.server.admin.status import ServerStatus
from leto_adapters import logs

_REPLACEMENTS: Final = {
    r"^(?:CLUSTERDOWN|MISCONF|LOADING|BUSY|UNKNOWN|ERR) ": "",
    r"start the node with -join": "start the node again",
    r"(?<![\w/])(?:-join\b|join=)": "peers=",
    r"(?<!\S)-secret\b": "secret=",
    r"(?<!\S)-archive-keep\b": "archive_keep=",
    r"(?<!\S)-archive\b": "archive=",
    r"(?<!\S)-raftdir\b": "directory",
    r"-tls-cert, -tls-key and -tls-ca": "tls=",
    r", or lower -diskreserve": "",
    r"even delete keys": "even delete rows",
    r"delete keys,? or other files": "delete rows and run VACUUM, or delete other files",
    r"make room there": "delete rows and run VACUUM, or delete other files",
    r"has a state machine on disk": "has one database",
    r"has (?:\d+|an unknown number of) keys": "has another",
    r"with LEAVE\b": "with leto remove",
    r"(?<!leto )send RAFT FOUND": "run leto send RAFT FOUND",
}


def reword(text: str) -> str:
    """Return a message of the server or of `replicate` with the database's arguments and terms."""
    for pattern, replacement in _REPLACEMENTS.items():
        text = re.sub(pattern, replacement, text)
    return text


def reword_record(record: logging.LogRecord) -> bool:
    """Apply `reword` to a record of the logger `leto`, as a filter that lets all records pass."""
    attributes = vars(record)
    if "event" in attributes:
        event = reword(attributes["event"])
        fields = tuple(
            (name, reword(value) if isinstance(value, str) else value)
            for name, value in attributes["fields"]
        )
        attributes.update(event=event, fields=fields, args=(logs.format_event(event, fields),))
    return True


def describe_outage(server: ServerStatus) -> str:
    """Return the first reason why a node does not serve; empty if there is none."""
    conditions = find_conditions(server)
    if not conditions or conditions[0].severity is not Severity.NOT_SERVING:
        return ""
    view = server.cluster_view
    rejections = [] if view is None else list(view.links.rejection_reasons.values())
    return reword("; ".join([conditions[0].text, *rejections[:1]]))
