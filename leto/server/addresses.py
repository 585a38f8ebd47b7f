"""Parsing of network addresses such as `host:port`, `:port` and `[::1]:port`.

This module also recognises wildcard and loopback hosts. It never does a DNS lookup.
"""

from functools import lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv6Address, ip_address

import attrs

PORT_MAX = 65_535
HOST_LENGTH_MAX = 253  # the maximum length of a DNS name


@attrs.frozen
class Address:
    """A host and a port. An empty host means all interfaces."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def has_specific_host(self) -> bool:
        """True if the host is not a wildcard, so that another node could dial the address."""
        return self.host not in {"", "*", "0.0.0.0", "::"}  # noqa: S104 - nothing is bound here

    @property
    def is_hostname(self) -> bool:
        """True if the host is a name, resolved on each dial, and not an IP address."""
        return _parse_ip(self.host.partition("%")[0]) is None

    @property
    def is_loopback(self) -> bool:
        """True if the host is a loopback address or `localhost`."""
        return _is_loopback_host(self.host)


@lru_cache(maxsize=1024)  # the leader's address is parsed for every forwarded command
def parse_address(text: str) -> Address | None:
    """Parse `host:port`, `:port` or `[ipv6]:port`; return None if `text` is invalid."""
    host, colon, port = text.rpartition(":")
    if not colon or not port.isascii() or not port.isdigit() or len(port) > len(str(PORT_MAX)):
        return None
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        return None  # without brackets, the end of an IPv6 address could be mistaken for a port
    if (
        int(port) > PORT_MAX
        or len(host) > HOST_LENGTH_MAX
        or any(not character.isprintable() or character.isspace() for character in host)
    ):
        return None
    return Address(host, int(port))


@lru_cache(maxsize=64)  # `Settings` parses its addresses at each use
def parse_partial_address(text: str, default_port: int) -> Address | None:
    """Parse an address whose host or port may be omitted; return None if it is invalid.

    An IPv6 address needs brackets only if a port follows it.
    """
    if text.isascii() and text.isdigit():
        return parse_address(f":{text}")
    if _is_ipv6(text):
        return parse_address(f"[{text}]:{default_port}")
    if text and (":" not in text or text.endswith("]")):
        return parse_address(f"{text}:{default_port}")
    host, _, port = text.rpartition(":")
    return parse_address(f"[{host}]:{port}" if _is_ipv6(host) else text)


def is_loopback_address(text: str) -> bool:
    """Return whether `text` is a `host:port` that leads each machine to itself."""
    address = parse_address(text)
    return address is not None and address.is_loopback


@lru_cache(maxsize=1024)  # INFO asks for each member, and `ip_address` is slow
def _parse_ip(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None


@lru_cache(maxsize=1024)  # each new connection asks
def _is_loopback_host(host: str) -> bool:
    if (address := _parse_ip(host)) is None:
        return host.lower() == "localhost"
    return address.is_loopback


def _is_ipv6(text: str) -> bool:
    """Return whether `text` is an IPv6 address without brackets or a port."""
    try:
        IPv6Address(text)
    except AddressValueError:
        return False
    return True
