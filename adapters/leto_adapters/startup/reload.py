"""Reloading of the TLS certificates and the cluster's secrets while a node runs.

The files are reloaded when they change, and on SIGHUP. If the new files are invalid, the old values
stay in use, and the node reports a health condition, because it could not start again.
"""

import asyncio
from collections.abc import Callable

from leto.server.world import FilesRead, LogLevel
from leto_adapters import logs
from leto_adapters.network.certificates import Tls
from leto_adapters.startup.option_values import WrongOption

POLL_INTERVAL_S = 60

ReadSecrets = Callable[[], tuple[str, ...]]


class Reloader:
    """A watcher that reloads the certificate and secret files, and notifies the node.

    Args:
        tls: The certificates, if TLS is on.
        read_secrets: Reads the secrets, starting with the one that the node authenticates with. It
            may raise `WrongOption`.
        on_files_read: Called with the secrets and the certificate's expiry time, once initially and
            after each change.
        secrets: The secrets that were read last. They stay in use if the file is now invalid.
    """

    def __init__(
        self,
        tls: Tls | None,
        read_secrets: ReadSecrets,
        on_files_read: Callable[[FilesRead], None],
        secrets: tuple[str, ...] = (),
    ) -> None:
        self._tls = tls
        self._read_secrets = read_secrets
        self.secrets = secrets or read_secrets()
        self._on_files_read = on_files_read
        self._secrets_error: str | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._reported: FilesRead | None = None
        if not self._reload_secrets():
            _warn_of_unintended_secrets(self.secrets)
        self._notify_node()

    def watch(self, loop: asyncio.AbstractEventLoop) -> None:
        """Check for changed files now, and then once a minute."""
        self.reload_if_changed()
        self._timer = loop.call_later(POLL_INTERVAL_S, self.watch, loop)

    def close(self) -> None:
        """Stop watching."""
        if self._timer is not None:
            self._timer.cancel()

    def reload_if_changed(self) -> None:
        """Reload the files that have changed, or have failed to load, and notify the node."""
        # A remedy such as chmod does not change the time of a file.
        if self._tls is not None and (self._tls.has_changed or self._tls.reload_error):
            self._tls.try_reload()
        self._reload_secrets()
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
            self._secrets_error = str(error)
            logs.log(
                LogLevel.ERROR, "cannot reload the secrets; keeping the old ones", reason=str(error)
            )
            return False
        self._secrets_error = None
        if secrets == self.secrets:
            return False
        self.secrets = secrets
        logs.log(LogLevel.INFO, "secrets reloaded", count=len(secrets))
        _warn_of_unintended_secrets(secrets)
        return True

    def _notify_node(self) -> None:
        """Tell the node of any change, which may also come from a program's `Tls.reload`."""
        tls = self._tls
        files = FilesRead(
            secrets=self.secrets,
            certificate_ends_ms=None if tls is None else tls.expires_at_ms,
            error=self._secrets_error or (None if tls is None else tls.reload_error),
            certificate_ports=() if tls is None else tls.certificate_ports,
        )
        if files != self._reported:
            self._reported = files
            self._on_files_read(files)


def _warn_of_unintended_secrets(secrets: tuple[str, ...]) -> None:
    """Log the secrets that are easy to guess and probably a mistake, without showing them."""
    if any(secret.isspace() for secret in secrets):
        logs.log(
            LogLevel.WARNING,
            "the secret is only white space",
            remedy="use a long random text instead",
        )
    if any(secret.lstrip().startswith(("#", "//", ";")) for secret in secrets):
        logs.log(
            LogLevel.WARNING,
            "a secret looks like a comment",
            remedy="a secret file has no comments, so that line is a valid password: delete it, or"
            " change the secret if it is the first line",
        )
