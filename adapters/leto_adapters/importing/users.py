"""The users of a redis-server, made in a cluster as well.

Responsible for all but the one that clients are without a name: the cluster has its own.
"""

from leto.resp import ErrorReply
from leto_adapters.commands.subcommand import Client
from leto_adapters.importing.report import Report
from leto_adapters.importing.target import Target

_DEFAULT = b"default"


def copy_users(client: Client, target: Target, report: Report) -> None:
    """Make each user, with the hashes of its passwords and its rules."""
    listed = client.execute("ACL", "LIST")
    if isinstance(listed, ErrorReply):
        if "unknown command" not in listed.message:  # before 6.0 there are none
            report.record_skipped(b"users", None, listed.message)
        return
    for line in listed if isinstance(listed, tuple) else ():
        if not isinstance(line, bytes):
            continue
        _, name, *rules = line.split(b" ")
        if name != _DEFAULT:
            reply = target.execute("ACL", "SETUSER", name, "reset", *rules)
            if isinstance(reply, ErrorReply):
                report.record_skipped(b"user " + name, None, reply.message)
