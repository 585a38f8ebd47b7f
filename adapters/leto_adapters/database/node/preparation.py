"""The preparation of a process that runs nothing but the node.

The process may outlive its installation, which a deploy deletes, and after a change of its user it
may be unable to read that. So it first loads all code that would otherwise be loaded on demand.
"""

import errno
import os
import sys
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from random import Random
from typing import Final

from leto_adapters.database.node.owners import Owner
from leto_adapters.database.node.settings import NodeSettings
from leto_adapters.network.certificates import Tls
from leto_adapters.runtime.disk import SWITCH_INTERVAL_S
from leto_adapters.runtime.resources import raise_file_limit

_LOADED_ON_DEMAND: Final = (
    "concurrent.futures.thread",
    "_strptime",
    "encodings.ascii",
    "encodings.idna",
    "leto.kv.builtin_commands",  # for the reply to an unknown command
)


def prepare_process(settings: NodeSettings, owner: Owner | None) -> None:
    """Load the node's code, tune the process, and become `owner`, if there is one.

    Raises:
        InvalidSettings: The settings are invalid, or the owner cannot read the secrets.
        TlsUnusable: The owner cannot read the certificates.
        OSError: The process cannot become the owner, or the owner cannot use the node's files.
    """
    settings.validate()
    _load_code(settings)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    raise_file_limit()  # it has a socket for each connection of each worker
    if owner is None:
        return
    initial = _file_to_import(settings)
    owner.become()
    if not os.access(settings.directory, os.R_OK | os.W_OK | os.X_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(settings.directory))
    settings.validate()
    if isinstance(settings.tls, Tls):
        settings.tls.reload()
    if initial is not None:
        initial.open("rb").close()


def _file_to_import(settings: NodeSettings) -> Path | None:
    """Return `initial`, if it exists and the node has no log yet."""
    if settings.initial is None or not Path(settings.initial).is_file():
        return None
    return None if settings.has_log else Path(settings.initial)


def _load_code(settings: NodeSettings) -> None:
    for name in _LOADED_ON_DEMAND:
        import_module(name)
    Random("")  # Python imports a hash function for the first seed that is text
    if settings.http is not None:
        import_module("leto_adapters.http")
    if settings.archive is not None:
        import_module("leto_adapters.archive.archiver")
    with suppress(ImportError):
        import_module("uvloop")
