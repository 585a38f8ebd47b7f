"""Copying of ACL users from a Redis server to the cluster.

The `default` user is not copied, because the cluster has its own.
"""

from leto.resp import ErrorReply
from leto_adapters.commands.subcommand import Client
from leto_adapters.importing.report import Report
from leto_adapters.importing.target import Target

_DEFAULT = b"default"


def copy_users(client: Client, target: Target, report: Report) -> None:
    """Create each user except `default` on the target, with its password hashes and rules.

    A user that cannot be copied is reported as skipped, with None as its database.
    """
    acl_list = client.execute("ACL", "LIST")
    if isinstance(acl_list, ErrorReply):
        if "unknown command" not in acl_list.message:  # Redis before 6.0 has no ACL
            report.record_skipped(b"users", None, acl_list.message)
        return
    for line in acl_list if isinstance(acl_list, tuple) else ():
        if not isinstance(line, bytes):
            continue
        _, name, *rules = line.split(b" ")
        if name != _DEFAULT:
            reply = target.execute("ACL", "SETUSER", name, "reset", *rules)
            if isinstance(reply, ErrorReply):
                report.record_skipped(b"user " + name, None, reply.message)
