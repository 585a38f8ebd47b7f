"""Copying of ACL users from a Redis server to the cluster.

The `default` user is not copied, because the cluster has its own.
"""

import re
from typing import Final

from leto.resp import ErrorReply
from leto_adapters.cluster_client.connection import Client
from leto_adapters.importing.replies import as_strings
from leto_adapters.importing.report import Report
from leto_adapters.importing.target import Target

_DEFAULT: Final = b"default"
_DATABASE_RULE: Final = re.compile(rb"[ (](?:db=|resetdbs)")  # since Valkey 9.1


def copy_users(client: Client, target: Target, report: Report) -> set[bytes]:
    """Create each user except `default` on the target, and return the names of those created.

    A user keeps its password hashes and rules. One that cannot be copied is reported as skipped.
    """
    acl_list = client.execute("ACL", "LIST")
    if isinstance(acl_list, ErrorReply):
        if "unknown command" not in acl_list.message:  # Redis before 6.0 has no ACL
            report.record_skipped(b"users", None, acl_list.message)
        return set()
    copied_names: set[bytes] = set()
    for line in as_strings(acl_list):
        _, user_name, *rules = line.split(b" ")
        if user_name == _DEFAULT:
            continue
        error = target.configure("ACL", "SETUSER", user_name, "reset", *rules)
        if error is None:
            copied_names.add(user_name)
        else:
            is_limited = _DATABASE_RULE.search(line)
            reason = "Leto cannot limit a user to some databases" if is_limited else error.message
            report.record_skipped(b"user " + user_name, None, reason)
    return copied_names
