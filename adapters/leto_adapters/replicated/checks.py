"""The checks of the arguments of both `replicate` and `connect`. They raise `InvalidSettings`."""

from collections.abc import Sequence
from os import PathLike, fspath

from leto.server.addresses import Address, parse_address
from leto.server.wording import KEYWORD_WORDING, Wording
from leto_adapters.node_options import ADDRESS, DIRECTORY, FILE
from leto_adapters.replicated.objects import ReplicatedObject, is_replicated
lazy from leto.server.settings import InvalidSettings
lazy from leto_adapters.network.certificates import Tls, TlsUnusable, files_in_folder
lazy from leto_adapters.startup.option_values import FILE_PREFIX


def check_new(machine: object) -> None:
    """Check that an object has not been passed to `replicate` or `connect` before."""
    if isinstance(machine, ReplicatedObject) and is_replicated(machine):
        raise invalid_argument(
            "machine", machine, "a new object; this one has already been replicated"
        )


def check_secret(secret: object, secret_file: object, wording: Wording = KEYWORD_WORDING) -> None:
    """Check the arguments `secret` and `secret_file`."""
    if not isinstance(secret, str | None):
        raise InvalidSettings("secret=: it must be a text")
    if secret_file is not None and (secret_file == "" or not FILE.accepts(secret_file)):
        raise invalid_argument("secret_file", secret_file, FILE.expected, wording)
    if secret and secret_file is not None:
        raise InvalidSettings("pass either secret= or secret_file=, but not both")
    if secret and secret.startswith(FILE_PREFIX):
        raise InvalidSettings(
            f"the secret starts with {FILE_PREFIX}, but only {wording.option('secret_file')} reads a"
            " file: pass the path as that. If running nodes already have this text as their secret,"
            " first write the text into the file, and then rotate the secret"
        )


def check_timeouts(join_timeout_s: object, call_timeout_s: object) -> None:
    """Raise `InvalidSettings` if the argument `patience_s` or `timeout_s` is invalid."""
    if join_timeout_s is not None and not isinstance(join_timeout_s, int | float):
        raise invalid_argument("patience_s", join_timeout_s, "a number of seconds, or None")
    if call_timeout_s is not None and (
        not isinstance(call_timeout_s, int | float) or call_timeout_s <= 0
    ):
        raise invalid_argument("timeout_s", call_timeout_s, "a number of seconds, or None")


def parse_join(join: object, wording: Wording) -> str | None:
    """Validate the `join` argument and return its addresses as one comma-separated string."""
    if join is None:
        return None
    addresses = join.split(",") if isinstance(join, str) else join
    if not isinstance(addresses, Sequence) or not addresses:
        raise invalid_argument(
            "join", join, "the address of one member, or the addresses of all nodes", wording
        )
    parsed = [
        parse_address_argument(
            "join", address.strip() if isinstance(address, str) else address, wording
        )
        for address in addresses
    ]
    if not all(address.has_specific_host for address in parsed):
        raise invalid_argument(
            "join", join, "addresses at which other nodes can be reached", wording
        )
    return ",".join(map(str, parsed))


def parse_address_argument(argument: str, value: object, wording: Wording) -> Address:
    """Parse `value` as `host:port`, or raise `InvalidSettings` for the named `argument`."""
    address = parse_address(value) if isinstance(value, str) else None
    if address is None:
        raise invalid_argument(argument, value, ADDRESS.expected, wording)
    return address


def load_tls(tls: Tls | str | PathLike[str] | None) -> Tls | None:
    """Return the certificates that the option `tls` names, or raise `InvalidSettings`."""
    if tls is None or isinstance(tls, Tls):
        return tls
    if tls == "" or not DIRECTORY.accepts(tls):
        expected = "a leto_adapters.certificates.Tls, or the folder that leto certs has written"
        raise invalid_argument("tls", tls, expected)
    try:
        return Tls(files_in_folder(tls))
    except TlsUnusable as error:
        raise InvalidSettings(
            f"tls={fspath(tls)!r:.200} is not a folder with usable certificates: {error}"
        ) from None


def invalid_argument(
    argument: str, value: object, expected: str, wording: Wording = KEYWORD_WORDING
) -> InvalidSettings:
    """Return the error for a value. An argument that only Python can pass needs no `wording`."""
    return InvalidSettings(f"{wording.setting(argument, repr(value)[:200])}: it must be {expected}")
