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

LOOK_EVERY_S: Final = 60

ReadSecrets = Callable[[], tuple[str, ...]]


class Renewal:
    """Looks at the files, and tells what they say.

    Args:
        tls: reads the certificates, if there are any.
        read_secrets: reads the secrets, the one to prove first; may raise `WrongOption`.
        tell: the node's ear.
    """

    def __init__(
        self, tls: Tls | None, read_secrets: ReadSecrets, tell: Callable[[FilesRead], None]
    ) -> None:
        self._tls = tls
        self._read_secrets = read_secrets
        self._secrets = read_secrets()
        self._tell = tell
        self._tell_all()

    def watch(self, loop: asyncio.AbstractEventLoop) -> None:
        """Look every minute for files that have changed."""
        self.look()
        loop.call_later(LOOK_EVERY_S, self.watch, loop)

    def look(self) -> None:
        """Read again what has changed."""
        is_new = self._tls is not None and self._tls.has_changed and self._tls.renew()
        if self._renew_secrets() or is_new:
            self._tell_all()

    def read_again(self) -> None:
        """Read all of them: the operator says so."""
        if self._tls is not None:
            self._tls.renew()
        if not self._renew_secrets():
            logs.log(LogLevel.INFO, "settings stay as they are until a restart")
        self._tell_all()

    def _renew_secrets(self) -> bool:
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

    def _tell_all(self) -> None:
        ends_ms = None if self._tls is None else self._tls.ends_ms
        self._tell(FilesRead(secrets=self._secrets, certificate_ends_ms=ends_ms))
