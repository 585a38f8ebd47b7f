"""Certificates for tests, made as users make them."""

import pytest

from leto_adapters.commands import certs
from leto_adapters.network.certificates import TlsFiles


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    """A directory with what `leto certs` writes; tests read it only."""
    directory = tmp_path_factory.mktemp("certs")
    certs.create_certificates(directory, [])
    return directory


def files_in(directory, name="node", **more):
    return TlsFiles(
        certificate=directory / f"{name}.crt",
        key=directory / f"{name}.key",
        authority=directory / "ca.crt",
        **more,
    )


def flags_for(directory):
    return [
        f"-tls-{flag}={directory / name}"
        for flag, name in (("cert", "node.crt"), ("key", "node.key"), ("ca", "ca.crt"))
    ]
