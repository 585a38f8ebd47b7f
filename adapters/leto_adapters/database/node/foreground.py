"""The node as a program of its own, for a service manager or a sidecar container."""

import asyncio
import time
from contextlib import closing
from typing import Final

from leto.server.settings import InvalidSettings
from leto_adapters.database.node import control, users
from leto_adapters.database.node.owners import find_other_owner
from leto_adapters.database.node.preparation import prepare_process
from leto_adapters.database.node.process import NodeProcess
from leto_adapters.database.node.runner import NodeRunner
from leto_adapters.database.node.settings import NodeSettings
from leto_adapters.errors import Failed
from leto_adapters.network.certificates import TlsUnusable
from leto_adapters.runtime.event_loop import new_event_loop

_RETRY_S: Final = 0.05


def run_in_foreground(settings: NodeSettings) -> None:
    """Run the node until SIGTERM or SIGINT. One that an application has started makes way.

    Raises:
        Failed: The node cannot run.
    """
    directory = settings.directory
    if omission := settings.describe_omission():
        raise Failed(f"cannot run the node in {directory}, because this command {omission}")
    owner = find_other_owner(directory)
    try:
        prepare_process(settings, owner)
    except (InvalidSettings, OSError, TlsUnusable) as error:
        raise Failed(owner.describe_refusal(directory, error) if owner else str(error)) from None
    while (command_lock := users.try_lock(directory, users.COMMAND_LOCK)) is None:
        if users.is_command_running(directory):
            raise Failed(f"this command is already running for {directory}")
        time.sleep(_RETRY_S)
    with closing(command_lock):
        while (node_lock := users.try_lock(directory, users.NODE_LOCK)) is None:
            time.sleep(_RETRY_S)
        with closing(node_lock), control.bind(directory) as listener:
            process = NodeProcess(settings, settings.user_key(), is_command=True)
            with asyncio.Runner(loop_factory=new_event_loop) as runner:
                failure = runner.run(process.serve(listener, NodeRunner.run_until_failure))
    if failure is not None:
        raise Failed(str(failure))
