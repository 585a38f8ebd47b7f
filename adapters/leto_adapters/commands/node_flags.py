"""The flags that `leto database` and `leto serve` share: the options of every embedded node."""

import os
from argparse import Namespace
from pathlib import Path
from typing import Final

import attrs

from leto.server.settings import InvalidSettings
from leto.server.wording import Wording
from leto_adapters import logs
from leto_adapters.commands import subcommand
from leto_adapters.errors import Failed
from leto_adapters.network.certificates import Tls, TlsFiles
from leto_adapters.node_options import NodeOptions
from leto_adapters.startup.option_values import FileMissing, load_secrets

OPTION_FLAGS: Final = {
    field.name: (field.metadata["type"].placeholder, field.metadata["summary"])
    for field in attrs.fields(NodeOptions)
    if field.metadata
}
"""The placeholder and the help of each option that has a flag of the same name."""


def add_tls_and_log_flags(parser: subcommand.Parser) -> None:
    """Add the flags for `load_tls`, and `--log-format` and `--log-level`."""
    parser.add_path("--tls-cert", "the node's certificate")
    parser.add_path("--tls-key", "its private key")
    parser.add_path("--tls-ca", "the CA's certificate")
    parser.add_argument("--tls-optional", choices=("yes", "no"), help="also connect without TLS")
    parser.add_argument("--log-format", choices=logs.FORMATS, default="text", help="default: text")
    parser.add_argument("--log-level", choices=logs.LEVELS, default="info", help="default: info")


def secret_arguments(file: str | None, wording: Wording) -> dict[str, str | None]:
    """Return `secret` or `secret_file`. An unusable file is no usage error: it may appear later."""
    if file is None:
        return {"secret": os.environ.get("LETO_SECRET")}
    try:
        secrets = load_secrets(Path(file), wording)
    except FileMissing as error:
        raise Failed(str(error)) from None
    if Path(file).is_file():
        return {"secret_file": file}
    return {"secret": secrets[0], "secret_file": None}  # a pipe can be read only once


def load_tls(options: Namespace, wording: Wording) -> Tls | None:
    """Return the certificates that the flags name; raise `InvalidSettings` or `TlsUnusable`."""
    files = {"certificate": options.tls_cert, "key": options.tls_key, "authority": options.tls_ca}
    if not any(files.values()):
        return None
    if not all(files.values()):
        raise InvalidSettings("--tls-cert, --tls-key and --tls-ca are needed together")
    return Tls(TlsFiles(**files, is_optional=options.tls_optional == "yes"), wording)
