"""Addresses: `host:port`, `:port`, `[::1]:port`, and other forms that people write.

Responsible for parsing them, and for recognising hosts that mean "this machine only". No name is looked up here.
"""

from functools import lru_cache
from ipaddress import AddressValueError, IPv6Address, ip_address

import attrs

PORT_MAX = 65_535
HOST_LENGTH_MAX = 253  # of a name in the DNS


@attrs.frozen
class Address:
    """A host and a port; an empty host means every interface."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def has_specific_host(self) -> bool:
        """Whether another machine could dial this address."""
        return self.host not in {"", "*", "0.0.0.0", "::"}  # noqa: S104 - nothing is bound here

    @property
    def is_hostname(self) -> bool:
        """Whether the host is a name, which is looked up at each dial."""
        try:
            ip_address(self.host.partition("%")[0])
        except ValueError:
            return True
        return False

    @property
    def is_loopback(self) -> bool:
        """Whether the address means the machine that dials it."""
        return self.host in {"localhost", "::1"} or self.host.startswith("127.")


@lru_cache(maxsize=1024)  # the leader's is asked for with every command that is forwarded
def parse_address(text: str) -> Address | None:
    """Parse an address; None if `text` is not one."""
    host, colon, port = text.rpartition(":")
    if not colon or not port.isascii() or not port.isdigit() or len(port) > len(str(PORT_MAX)):
        return None
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        return None  # an IPv6 address needs its brackets, or its last group is the port
    if (
        int(port) > PORT_MAX
        or len(host) > HOST_LENGTH_MAX
        or any(not c.isprintable() or c.isspace() for c in host)
    ):
        return None
    return Address(host, int(port))


def parse_partial_address(text: str, default_port: int) -> Address | None:
    """Parse an address as people write it, without the host or the port.

    An IPv6 address needs brackets only if a port follows.
    """
    if text.isascii() and text.isdigit():
        return parse_address(f":{text}")
    if _is_ipv6(text):
        return parse_address(f"[{text}]:{default_port}")
    if text and (":" not in text or text.endswith("]")):
        return parse_address(f"{text}:{default_port}")
    host, _, port = text.rpartition(":")
    return parse_address(f"[{host}]:{port}" if _is_ipv6(host) else text)


def _is_ipv6(text: str) -> bool:
    try:
        IPv6Address(text)
    except AddressValueError:
        return False
    return True
