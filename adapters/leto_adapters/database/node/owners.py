"""The user as whom a node runs if root starts it.

A command such as `sudo manage.py migrate` must leave no file that the application cannot open. So
the node's process becomes the owner of the data, while the command itself stays root.
"""

import os
import pwd
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from leto.wal.frames import segment_number
from leto_adapters.runtime.directory import LOCK_FILE


class Owner(NamedTuple):
    """The user and the group of a node's files."""

    uid: int
    gid: int

    def become(self) -> None:
        """Give up root's rights permanently, and take those that this user has after a login."""
        try:
            user = pwd.getpwuid(self.uid)
        except KeyError:  # as in many containers
            os.setgroups([])
            os.setgid(self.gid or self.uid)  # `chown UID` has left root's group on the directory
        else:
            os.initgroups(user.pw_name, user.pw_gid)
            os.setgid(user.pw_gid)
        os.setuid(self.uid)

    def describe_refusal(self, directory: Path, reason: object) -> str:
        """Return the error for a node that cannot run as this user."""
        return (
            f"{directory} belongs to {_name_of(self.uid)}, and root cannot start the node as that"
            f" user ({reason}): correct that, or run this command as that user"
        )


def find_other_owner(directory: Path) -> Owner | None:
    """Return the owner of the data if this process is root and the owner is not, or else None."""
    if os.geteuid() != 0:
        return None
    owner = _find_owner(directory)
    return owner if owner is not None and owner.uid != 0 else None


def give_to_owner(path: Path, directory: Path) -> None:
    """Hand over a lock file or a socket, if root has created it in another user's directory."""
    if (owner := find_other_owner(directory)) is not None:
        with suppress(OSError):
            os.lchown(path, *owner)


def describe_wrong_owner(directory: Path) -> str:
    """Return what to add to an error if the data belongs to another user; otherwise nothing."""
    owner, uid = _find_owner(directory), os.geteuid()
    if owner is None or uid in {0, owner.uid}:
        return ""
    return (
        f". Its files belong to {_name_of(owner.uid)}, but this process runs as {_name_of(uid)}:"
        " run it as their owner, or stop the node and change their owner with chown -R"
    )


def _find_owner(directory: Path) -> Owner | None:
    """Return the owner of the log, or of a directory without one; None if there is no directory.

    A volume may belong to another user than its files do. If the lock or any file of the log
    belongs to root, only root can run the node.
    """
    files = []
    with suppress(OSError):
        for path in directory.iterdir():
            if path.name == LOCK_FILE or segment_number(path.name) is not None:
                with suppress(FileNotFoundError):  # a running node has just deleted it
                    files.append(path.lstat())
    try:
        return min(Owner(file.st_uid, file.st_gid) for file in files or [directory.stat()])
    except OSError:
        return None


def _name_of(uid: int) -> str:
    with suppress(KeyError):
        return pwd.getpwuid(uid).pw_name
    return f"user {uid}"
