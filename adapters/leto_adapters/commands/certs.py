"""`leto certs DIR [name or address ...]`: certificates of a cluster's own.

Responsible for a CA, a certificate for nodes and one for clients. In a directory that has a CA
of this command, that one signs new ones. An organization with its own CA needs none of this.
"""

import re
from argparse import ArgumentTypeError
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

from leto_adapters.commands.subcommand import Failed, Parser, run

try:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import (
        Encoding,
        NoEncryption,
        PrivateFormat,
        load_pem_private_key,
    )
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
except ImportError:  # an extra
    HAS_LIBRARY = False
else:
    HAS_LIBRARY = True

_CA_NAME: Final = "Leto CA"
_CA_VALIDITY: Final = timedelta(days=3650)
_CLOCK_SKEW: Final = timedelta(hours=1)
# Apple's clients accept none that last longer than 825 days, the first and the last second included.
_CERTIFICATE_VALIDITY: Final = timedelta(days=825, seconds=-1) - _CLOCK_SKEW
_LOCAL_NAMES: Final = ("localhost", "127.0.0.1", "::1")
_HOST_PATTERN: Final = re.compile(r"(\*\.)?[\w-]+(\.[\w-]+)*\.?", re.ASCII)


def main(arguments: Sequence[str]) -> int:
    """Run the command; the result is the exit code."""
    parser = Parser("certs")
    parser.add_argument(
        "directory", type=Path, help="folder for the files; created if it does not exist"
    )
    parser.add_argument(
        "names",
        nargs="*",
        type=_parse_host,
        help="host names and addresses of the nodes; localhost is always included",
    )
    options = parser.parse_args(arguments)
    return run("certs", lambda: _create_and_print(options.directory, options.names))


def _create_and_print(directory: Path, names: Sequence[str]) -> int:
    if not HAS_LIBRARY:
        raise Failed(
            "the package cryptography is missing: in a checkout of Leto, run `pip install '.[certs]'`"
        )
    until = create_certificates(directory, names)
    print(
        f"Valid until {until:%Y-%m-%d}. Start every node with\n"
        f"    -tls-cert {directory}/node.crt -tls-key {directory}/node.key"
        f" -tls-ca {directory}/ca.crt\n"
        f"and connect with\n"
        f"    redis-cli --tls --cacert {directory}/ca.crt\n"
        f"Keep {directory}/ca.key to yourself: with it anybody can make a node."
    )
    return 0


def _parse_host(name: str) -> str:
    if _HOST_PATTERN.fullmatch(name) or _parse_ip_address(name) is not None:
        return name
    raise ArgumentTypeError(f"{name!r} is neither the name of a host nor an address")


def _parse_ip_address(name: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(name.strip("[]"))
    except ValueError:
        return None


def create_certificates(directory: Path, names: Sequence[str]) -> datetime:
    """Write the files; until when the certificates are valid.

    Raises:
        OSError: the directory cannot be used.
        Failed: it holds other certificates.
    """
    reached_at = [_subject_alt_name(name) for name in dict.fromkeys([*_LOCAL_NAMES, *names])]
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    authority_key, authority_ends = _load_or_create_ca(directory)
    until = min(datetime.now(UTC) + _CERTIFICATE_VALIDITY, authority_ends)
    server, client = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
    of_node = x509.ExtendedKeyUsage([server, client]), x509.SubjectAlternativeName(reached_at)
    for who, extensions in (("node", of_node), ("client", (x509.ExtendedKeyUsage([client]),))):
        key = ec.generate_private_key(ec.SECP256R1())
        _write_atomically(directory / f"{who}.key", _encode_private_key(key))
        _write_atomically(
            directory / f"{who}.crt",
            _sign_certificate(f"Leto {who}", key, until, extensions, authority_key),
        )
    return until


def _load_or_create_ca(directory: Path) -> "tuple[ec.EllipticCurvePrivateKey, datetime]":
    """The key of the directory's CA, made if there is none, and when its time ends."""
    file, key_file = directory / "ca.crt", directory / "ca.key"
    if file.exists():
        known = x509.load_pem_x509_certificate(file.read_bytes())
        known_key = load_pem_private_key(key_file.read_bytes(), password=None)
        if known.subject == _x509_name(_CA_NAME) and isinstance(
            known_key, ec.EllipticCurvePrivateKey
        ):
            return known_key, known.not_valid_after_utc
        raise Failed(f"the CA in {directory} is another one: choose another directory")
    for name in ("ca.key", "node.crt", "node.key", "client.crt", "client.key"):
        if (directory / name).exists():
            raise Failed(f"{directory} has {name}, but no ca.crt: choose another directory")
    key, until = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC) + _CA_VALIDITY
    _write_atomically(key_file, _encode_private_key(key))
    _write_atomically(
        file,
        _sign_certificate(
            _CA_NAME, key, until, (x509.BasicConstraints(ca=True, path_length=0),), key
        ),
    )
    return key, until


def _subject_alt_name(name: str) -> "x509.GeneralName":
    address = _parse_ip_address(name)
    return x509.DNSName(name) if address is None else x509.IPAddress(address)


def _x509_name(name: str) -> "x509.Name":
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _sign_certificate(
    name: str,
    key: "ec.EllipticCurvePrivateKey",
    until: datetime,
    extensions: "Sequence[x509.ExtensionType]",
    authority_key: "ec.EllipticCurvePrivateKey",
) -> bytes:
    """A certificate in PEM, with all that strict clients (Python 3.13) look for."""
    is_authority = key is authority_key
    usage = x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(_x509_name(name))
        .issuer_name(_x509_name(_CA_NAME))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.now(UTC) - _CLOCK_SKEW)
        .not_valid_after(until)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key()),
            critical=False,
        )
    )
    for extension in extensions:
        is_critical = isinstance(extension, x509.BasicConstraints)
        builder = builder.add_extension(extension, critical=is_critical)
    return builder.sign(authority_key, hashes.SHA256()).public_bytes(Encoding.PEM)


def _encode_private_key(key: "ec.EllipticCurvePrivateKey") -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _write_atomically(path: Path, content: bytes) -> None:
    """Write a file, all of it or nothing; a key is for its owner alone, a certificate for all."""
    new = path.with_name(f"{path.name}.new")
    new.unlink(missing_ok=True)
    new.touch(mode=0o600 if path.suffix == ".key" else 0o644, exist_ok=False)
    new.write_bytes(content)
    new.replace(path)
