"""`leto database`: run a host's node of the replicated database, apart from the application."""

import os
from argparse import Namespace
from collections.abc import Sequence
from contextlib import closing
from typing import Any, Final

from leto.server.settings import InvalidSettings
from leto_adapters import logs
from leto_adapters.commands import subcommand
from leto_adapters.database.node.foreground import run_in_foreground
from leto_adapters.database.node.settings import NodeSettings
from leto_adapters.errors import Failed
from leto_adapters.network.certificates import Tls, TlsFiles, TlsUnusable
from leto_adapters.startup.option_values import read_secret_file

# The flags that have the name of an argument of `start_node`.
_ARGUMENTS: Final = {
    "address": ("HOST:PORT", "where the node listens for its peers"),
    "advertise": ("HOST:PORT", "where its peers find it, if that differs"),
    "peers": ("HOST:PORT,...", "the addresses of the other nodes, or of all"),
    "name": ("NAME", "the node's name (default: made from its first address)"),
    "initial": ("FILE", "an ordinary database with which a new cluster starts"),
    "http": ("HOST:PORT", "where to serve /metrics and /readyz"),
    "archive": ("DIRECTORY", "where to keep backups and the log"),
    "archive_keep": ("DURATION", "how far back the archive reaches, such as 7d"),
}


def main(arguments: Sequence[str]) -> int:
    """Run `leto database`; return 0 if a signal has stopped it."""
    parser = subcommand.Parser("database")
    parser.add_path("directory", "the node's data directory", "DIRECTORY")
    for name, (metavar, help_text) in _ARGUMENTS.items():
        parser.add_argument(f"--{name.replace('_', '-')}", metavar=metavar, help=help_text)
    parser.add_path("--secret-file", "file that holds the nodes' secret (default: $LETO_SECRET)")
    parser.add_path("--tls-cert", "the node's certificate")
    parser.add_path("--tls-key", "its private key")
    parser.add_path("--tls-ca", "the CA's certificate")
    parser.add_argument("--log-format", choices=logs.FORMATS, default="text", help="default: text")
    parser.add_argument("--log-level", choices=logs.LEVELS, default="info", help="default: info")
    options = parser.parse_args(arguments)

    def serve() -> int:
        values: Any = {name: getattr(options, name) for name in _ARGUMENTS}
        try:
            values |= {"secret": _read_secret(options), "tls": _load_tls(options)}
            settings = NodeSettings.of(options.directory, **values)
            settings.validate()
        except (InvalidSettings, TlsUnusable) as error:
            parser.error(_with_flags(str(error)))
        with closing(logs.LogThread(options.log_format, options.log_level)):
            run_in_foreground(settings)
        return 0

    return subcommand.run("database", serve)


def _with_flags(message: str) -> str:
    for name in _ARGUMENTS:
        flag = f"--{name.replace('_', '-')}"
        message = message.replace(f"{name}='", f"{flag} '").replace(f"{name}=", flag)
    return message


def _read_secret(options: Namespace) -> str | None:
    if options.secret_file is None:
        return os.environ.get("LETO_SECRET")
    try:
        return next(filter(None, read_secret_file(options.secret_file)))
    except (StopIteration, UnicodeError):
        raise Failed(f"{options.secret_file} must have the secret as a line of text") from None


def _load_tls(options: Namespace) -> Tls | None:
    files = {"certificate": options.tls_cert, "key": options.tls_key, "authority": options.tls_ca}
    if not any(files.values()):
        return None
    if not all(files.values()):
        raise InvalidSettings("--tls-cert, --tls-key and --tls-ca are needed together")
    return Tls(TlsFiles(**files))
