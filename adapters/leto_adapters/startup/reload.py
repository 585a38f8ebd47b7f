"""Reloading of the TLS certificates and the cluster's secrets while a node runs.

The files are reloaded when they change, and on SIGHUP. If the new files are invalid, the old values
stay in use.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from leto.server.world import FilesRead, LogLevel
from leto_adapters import logs
from leto_adapters.network.certificates import Tls
from leto_adapters.startup.option_values import WrongOption

POLL_INTERVAL_S: Final = 60

ReadSecrets = Callable[[], tuple[str, ...]]


class Reloader:
    """A watcher that reloads the certificate and secret files, and notifies the node.

    Args:
        tls: The certificates, if TLS is on.
        read_secrets: Reads the secrets, starting with the one that the node authenticates with. It
            may raise `WrongOption`.
        on_files_read: Called with the secrets and the certificate's expiry time, once initially and
            after each reload.
    """

    def __init__(
        self, tls: Tls | None, read_secrets: ReadSecrets, on_files_read: Callable[[FilesRead], None]
    ) -> None:
        """Read the secrets, and report them and the certificate's expiry time to the node.

        Args:
            tls: The certificates, if TLS is on.
            read_secrets: Reads the secrets with which the cluster's nodes authenticate each other.
            on_files_read: Passes the node a `FilesRead` event, which holds the current secrets and
                the certificate's expiry time. It is called now and after each reload.
        """
        self._tls = tls
        self._read_secrets = read_secrets
        self._secrets = read_secrets()
        self._on_files_read = on_files_read
        self._notify_node()

    def watch(self, loop: asyncio.AbstractEventLoop) -> None:
        """Check for changed files now, and then once a minute."""
        self.reload_if_changed()
        loop.call_later(POLL_INTERVAL_S, self.watch, loop)

    def reload_if_changed(self) -> None:
        """Reload the files that have changed, and notify the node if there were any."""
        has_new_certificates = (
            self._tls is not None and self._tls.has_changed and self._tls.try_reload()
        )
        if self._reload_secrets() or has_new_certificates:
            self._notify_node()

    def reload_all(self) -> None:
        """Reload all files unconditionally and notify the node. This handles SIGHUP."""
        if self._tls is not None:
            self._tls.try_reload()
        if not self._reload_secrets():
            logs.log(
                LogLevel.INFO,
                "no secret has changed; other settings are reloaded only by a restart",
            )
        self._notify_node()

    def _reload_secrets(self) -> bool:
        """Reread the secrets, and return whether they changed. On an error, keep the old ones."""
        try:
            secrets = self._read_secrets()
        except WrongOption as error:
            logs.log(
                LogLevel.ERROR, "cannot reload the secrets; keeping the old ones", reason=str(error)
            )
            return False
        if secrets == self._secrets:
            return False
        self._secrets = secrets
        logs.log(LogLevel.INFO, "secrets reloaded", count=len(secrets))
        return True

    def _notify_node(self) -> None:
        """Send the node an event with the current secrets and the certificate's expiry time."""
        expires_at_ms = None if self._tls is None else self._tls.expires_at_ms
        self._on_files_read(FilesRead(secrets=self._secrets, certificate_ends_ms=expires_at_ms))
