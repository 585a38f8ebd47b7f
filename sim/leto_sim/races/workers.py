"""The identity of a worker of xdist, which its fresh process takes over.

Fixtures choose a database by it, and hooks skip what only the controller may do. It is the
attribute `workerinput` of pytest's configuration, which may be too large for the environment.
"""

# ruff: noqa: ANN401 - xdist adds attributes to the configuration

import marshal
import os
import tempfile
from contextlib import suppress
from typing import IO, Any, Final

IDENTITY_VARIABLE: Final = "LETO_RACES_WORKER"
"""The variable of the environment that has the descriptor of the saved identity."""


def save_identity(config: Any) -> IO[bytes]:
    """Return a temporary file with the identity of this process, which need not be a worker."""
    values = {}
    for name, value in getattr(config, "workerinput", {}).items():
        with suppress(ValueError):  # the controller sends only plain data, so a hook has added it
            values[name] = marshal.dumps(value)
    file = tempfile.TemporaryFile()  # noqa: SIM115 - the caller closes it
    marshal.dump(values, file)
    file.seek(0)
    return file


def adopt_identity(config: Any) -> None:
    """Make a fresh process the same worker as its parent, if that is one."""
    with os.fdopen(int(os.environ.pop(IDENTITY_VARIABLE)), "rb") as file:
        values = marshal.load(file)  # noqa: S302 - from the parent
    if values:
        config.workerinput = {name: marshal.loads(one) for name, one in values.items()}  # noqa: S302
        config.workeroutput = {}


def controller_ports(config: Any) -> set[int]:
    """Return the numbers from the controller, any of which may be a port of one of its plugins.

    A worker with pytest-rerunfailures or pytest-retry cannot start unless it can connect there.
    """
    return {one for one in getattr(config, "workerinput", {}).values() if isinstance(one, int)}
