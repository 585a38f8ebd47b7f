"""The operator's files that may change while a node serves: its certificate, and the cluster's secret.

Responsible for reading them again, when they have changed and at SIGHUP, and for telling the node. What
was read before stays in use as long as the new ones are of no use.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from leto.server.world import FilesRead, LogLevel
from leto_adapters import logs
from leto_adapters.certificates import Tls
from leto_adapters.option_values import WrongOption

POLL_INTERVAL_S: Final = 60

ReadSecrets = Callable[[], tuple[str, ...]]


class Reloader:
    """Looks at the files, and tells what they say.

    Args:
        tls: reads the certificates, if there are any.
        read_secrets: reads the secrets, the one to prove first; may raise `WrongOption`.
        tell: the node's ear.
    """

    def __init__(
        self, tls: Tls | None, read_secrets: ReadSecrets, on_files_read: Callable[[FilesRead], None]
    ) -> None:
        self._tls = tls
        self._read_secrets = read_secrets
        self._secrets = read_secrets()
        self._on_files_read = on_files_read
        self._notify_node()

    def watch(self, loop: asyncio.AbstractEventLoop) -> None:
        """Look every minute for files that have changed."""
        self.reload_if_changed()
        loop.call_later(POLL_INTERVAL_S, self.watch, loop)

    def reload_if_changed(self) -> None:
        """Read again what has changed."""
        is_new = self._tls is not None and self._tls.has_changed and self._tls.try_reload()
        if self._reload_secrets() or is_new:
            self._notify_node()

    def reload_all(self) -> None:
        """Read all of them: the operator says so."""
        if self._tls is not None:
            self._tls.try_reload()
        if not self._reload_secrets():
            logs.log(LogLevel.INFO, "settings stay as they are until a restart")
        self._notify_node()

    def _reload_secrets(self) -> bool:
        try:
            secrets = self._read_secrets()
        except WrongOption as error:
            logs.log(LogLevel.ERROR, "secret kept as it was", reason=str(error))
            return False
        if secrets == self._secrets:
            return False
        self._secrets = secrets
        logs.log(LogLevel.INFO, "secrets read again", count=len(secrets))
        return True

    def _notify_node(self) -> None:
        ends_ms = None if self._tls is None else self._tls.expires_at_ms
        self._on_files_read(FilesRead(secrets=self._secrets, certificate_ends_ms=ends_ms))
