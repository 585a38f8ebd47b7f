"""The client addresses that a command takes from the settings of this machine's node."""

import re
import socket
import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from leto.server.addresses import Address, parse_partial_address
from leto.server.settings import CLIENT_PORT

_LOOPBACK_HOST: Final = "127.0.0.1"
# That host as a subject alternative name in DER: the tag of iPAddress, a length, and the address.
_LOOPBACK_ALT_NAME: Final = b"\x87\x04" + socket.inet_aton(_LOOPBACK_HOST)
_PEM_CERTIFICATE: Final = re.compile("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def addresses_from_settings(settings: Mapping[str, str]) -> list[Address]:
    """Return the local node's client address, followed by the addresses in its `join` setting."""
    local = parse_partial_address(settings["listen"], CLIENT_PORT) or Address("", CLIENT_PORT)
    join_addresses = _parse_specific(settings["join"].split(","))
    if local.has_specific_host:
        host = local.host
    elif not _excludes_loopback(settings["tls-cert"]):
        host = _LOOPBACK_HOST
    else:
        configured = _parse_specific([settings["advertise"], settings["raftbind"]])
        host = _find_own_host([*join_addresses, *configured])
    return [Address(host, local.port), *join_addresses]


def _parse_specific(texts: Sequence[str]) -> list[Address]:
    addresses = [parse_partial_address(text.strip(), CLIENT_PORT) for text in texts]
    return [address for address in addresses if address and address.has_specific_host]


def _excludes_loopback(certificate_path: str) -> bool:
    """Return whether the node has a certificate that clients do not accept at 127.0.0.1."""
    with suppress(OSError, ValueError):
        text = Path(certificate_path).read_text("latin-1") if certificate_path else ""
        if certificate := _PEM_CERTIFICATE.search(text):
            return _LOOPBACK_ALT_NAME not in ssl.PEM_cert_to_DER_cert(certificate[0])
    return False


def _find_own_host(addresses: Sequence[Address]) -> str:
    """Return the host among `addresses` that is this machine, or the one from which it dials them.

    Connecting a UDP socket sends nothing, but looks up the route.
    """
    source_hosts: list[str] = []
    for address in addresses:
        with suppress(OSError, UnicodeError):
            family, kind, _, _, target = socket.getaddrinfo(
                address.host, address.port, type=socket.SOCK_DGRAM
            )[0]
            with socket.socket(family, kind) as route:
                route.connect(target)
                source = Address(route.getsockname()[0], 0)
            if source.is_loopback or source.host == target[0]:
                return address.host
            source_hosts.append(source.host)
    return source_hosts[0] if source_hosts else _LOOPBACK_HOST
