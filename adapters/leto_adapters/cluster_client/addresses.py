"""The client addresses that a command takes from the settings of this machine's node."""

import re
import socket
import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from leto.server.addresses import Address, parse_partial_address
from leto.server.settings import CLIENT_PORT

_LOOPBACK_HOST: Final = "127.0.0.1"
_PEM_CERTIFICATE: Final = re.compile("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def addresses_from_settings(settings: Mapping[str, str]) -> list[Address]:
    """Return the local node's client address, followed by the addresses in its `join` setting."""
    local = parse_partial_address(settings["listen"], CLIENT_PORT) or Address("", CLIENT_PORT)
    join_addresses = _parse_specific(settings["join"].split(","))
    if local.has_specific_host:
        host = local.host
    elif not _excludes(settings["tls-cert"], _LOOPBACK_HOST):
        host = _LOOPBACK_HOST
    else:
        configured = _parse_specific([settings["advertise"], settings["raftbind"]])
        host = _find_own_host([*join_addresses, *configured])
        if configured and configured[0].is_hostname and _excludes(settings["tls-cert"], host):
            host = configured[0].host  # DNS does not lead that name to this machine yet
    return [Address(host, local.port), *join_addresses]


def find_own_addresses(settings: Mapping[str, str]) -> list[Address]:
    """Return those of `addresses_from_settings` that are known to lead to the local node."""
    local, *join_addresses = addresses_from_settings(settings)
    if _parse_specific([settings["listen"]]):
        return [local]
    return [
        local,
        *[each for each in join_addresses if each.port == local.port and _find_route(each)[1]],
    ]


def _parse_specific(texts: Sequence[str]) -> list[Address]:
    addresses = [parse_partial_address(text.strip(), CLIENT_PORT) for text in texts]
    return [address for address in addresses if address and address.has_specific_host]


def _excludes(certificate_path: str, host: str) -> bool:
    """Return whether `host` is an IP address that the node's certificate lacks."""
    with suppress(OSError, ValueError):
        packed = ip_address(host).packed
        alt_name = bytes([0x87, len(packed)]) + packed  # in DER, with the tag of iPAddress
        text = Path(certificate_path).read_text("latin-1") if certificate_path else ""
        if certificate := _PEM_CERTIFICATE.search(text):
            return alt_name not in ssl.PEM_cert_to_DER_cert(certificate[0])
    return False


def _find_own_host(addresses: Sequence[Address]) -> str:
    """Return the host among `addresses` that is this machine, or the one that dials them."""
    source_hosts: list[str] = []
    for address in addresses:
        source_host, is_this_machine = _find_route(address)
        if is_this_machine:
            return address.host
        source_hosts.append(source_host)
    return next(filter(None, source_hosts), _LOOPBACK_HOST)


def _find_route(address: Address) -> tuple[str, bool]:
    """Return the host from which this machine dials an address, and whether that is its own.

    The host is empty if there is no route. Connecting a UDP socket sends nothing, but looks it up.
    """
    try:
        family, kind, _, _, target = socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_DGRAM
        )[0]
        with socket.socket(family, kind) as route:
            route.connect(target)
            source = Address(route.getsockname()[0], 0)
    except OSError, UnicodeError:
        return "", False
    return source.host, source.is_loopback or source.host == target[0]
