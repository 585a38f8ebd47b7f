"""The files behind `-tls-cert`, `-tls-key` and `-tls-ca`, and what a node uses them for.

Responsible for reading them, for saying in one line what is wrong with one, and for reading
them again while the node serves. How bytes are encrypted is `leto_adapters.tls`.

A node that dials another one checks that its certificate is of the CA, and not which name is in
it: a node is dialled where it was last seen, and that address changes while its certificate stays.
So the CA must be one whose certificates only this cluster's nodes and clients have.
"""

import ssl
import time
from enum import Enum
from pathlib import Path
from typing import Final, NoReturn

import attrs

from leto.server.world import LogLevel, Port
from leto_adapters import logs

_DAY_S: Final = 86_400


class TlsUnusable(Exception):
    """A file is missing, or no other node would accept it; the message says what helps."""


class AuthClients(Enum):
    """Whether clients show certificates: Redis's `tls-auth-clients`."""

    NO = "no"
    OPTIONAL = "optional"
    YES = "yes"


@attrs.frozen(kw_only=True)
class TlsFiles:
    """What the flags say."""

    certificate: Path  # and those between it and the CA, if there are any
    key: Path
    authority: Path  # one CA, or several while one replaces another
    auth_clients: AuthClients = AuthClients.NO
    is_optional: bool = False  # connections without TLS are taken and made, too

    def changed_at(self) -> list[int]:
        """When each file was last written; an empty list while a file is missing."""
        try:
            files = (self.certificate, self.key, self.authority)
            return [file.stat().st_mtime_ns for file in files]
        except OSError:
            return []


class Tls:
    """What new connections are encrypted with.

    Raises:
        TlsUnusable: the files cannot be used.
    """

    def __init__(self, files: TlsFiles) -> None:
        self.authority = files.authority  # the certificate of the CA, which clients need
        self.is_optional = files.is_optional  # connections without TLS are taken and made, too
        self._files = files
        self._changed_at = files.changed_at()
        self.reload()

    def reload(self) -> None:
        """Read the files again, for the connections to come.

        Raises:
            TlsUnusable: the files cannot be used; the earlier certificates stay in use.
        """
        files = self._files
        _check_pem_file("-tls-cert", files.certificate, b"CERTIFICATE-----", "certificate")
        _check_pem_file("-tls-key", files.key, b"PRIVATE KEY-----", "private key")
        _check_pem_file("-tls-ca", files.authority, b"CERTIFICATE-----", "certificate")
        dialling = _create_context(files, ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_REQUIRED)
        peers = _create_context(files, ssl.PROTOCOL_TLS_SERVER, ssl.CERT_REQUIRED)
        clients = _create_context(files, ssl.PROTOCOL_TLS_SERVER, _CERT_MODES[files.auth_clients])
        # The last step that can fail: until it is done, the old contexts stay in use.
        self._expires_at = _verify_by_self_handshake(files, dialling, peers)  # Unix time
        self.dial_context = dialling  # for connections to other nodes
        self._accept_contexts = {Port.PEER: peers, Port.CLIENT: clients}

    @property
    def has_changed(self) -> bool:
        """Whether there are other files since they were read; not while one is missing."""
        return self._files.changed_at() not in ([], self._changed_at)

    def try_reload(self) -> bool:
        """Read the files again, and log whether they are used."""
        self._changed_at = self._files.changed_at()
        try:
            self.reload()
        except TlsUnusable as error:
            logs.log(LogLevel.ERROR, "new certificates refused, old ones kept", reason=str(error))
            return False
        logs.log(LogLevel.INFO, "certificates read again", days_left=self.days_left)
        return True

    def accept_context(self, port: Port) -> ssl.SSLContext:
        """For connections from nodes and clients."""
        return self._accept_contexts[port]

    @property
    def expires_at_ms(self) -> int:
        """The Unix time from which on other nodes refuse the certificate."""
        return int(self._expires_at * 1000)

    @property
    def days_left(self) -> int:
        """For how long other nodes will accept the certificate."""
        return int((self._expires_at - time.time()) // _DAY_S)


# --- reading -------------------------------------------------------------------------------

_CERT_MODES: Final = {
    AuthClients.NO: ssl.CERT_NONE,
    AuthClients.OPTIONAL: ssl.CERT_OPTIONAL,
    AuthClients.YES: ssl.CERT_REQUIRED,
}


def _check_pem_file(flag: str, path: Path, mark: bytes, content: str) -> None:
    """Find what OpenSSL has only numbers for."""
    try:
        is_pem = mark in path.read_bytes()
    except OSError as error:
        raise TlsUnusable(f"{flag} {path}: {error.strerror}") from error
    if not is_pem:
        raise TlsUnusable(f"{flag} {path} holds no {content} in PEM (-----BEGIN ...)")


def _create_context(files: TlsFiles, protocol: int, mode: ssl.VerifyMode) -> ssl.SSLContext:
    def ask_for_password() -> NoReturn:  # otherwise OpenSSL asks at the terminal
        raise TlsUnusable(
            f"-tls-key {files.key} is encrypted, and a node starts without being asked: decrypt it"
            " with openssl pkey -in OLD -out NEW"
        )

    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_mode = mode
    context.options |= ssl.OP_NO_RENEGOTIATION
    try:
        context.load_cert_chain(files.certificate, files.key, ask_for_password)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            reason = f"-tls-key {files.key} is not the key of -tls-cert {files.certificate}"
        else:
            reason = (
                f"-tls-cert {files.certificate}, -tls-key {files.key}: {describe_ssl_error(error)}"
            )
        raise TlsUnusable(reason) from error
    try:
        context.load_verify_locations(files.authority)
    except ssl.SSLError as error:
        raise TlsUnusable(f"-tls-ca {files.authority}: {describe_ssl_error(error)}") from error
    return context


_REMEDIES: Final = {
    "certificate has expired": "renew it",
    "certificate is not yet valid": "look at this machine's clock",
    "unsuitable certificate purpose": "nodes need one for servers and clients (extendedKeyUsage)",
}


def _verify_by_self_handshake(
    files: TlsFiles, dialling: ssl.SSLContext, accepting: ssl.SSLContext
) -> float:
    """Have the node shake hands with itself, as others will; when the certificate expires."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dialling.wrap_bio(to_client, to_server)
    server = accepting.wrap_bio(to_server, to_client, server_side=True)
    try:
        while not (_advance_handshake(client) & _advance_handshake(server)):  # both, each time
            pass
    except ssl.SSLError as error:
        reason = describe_ssl_error(error)
        remedy = _REMEDIES.get(reason, f"it must be signed by -tls-ca {files.authority}")
        raise TlsUnusable(
            f"-tls-cert {files.certificate}: {reason}, so other nodes would refuse it: {remedy}"
        ) from error
    theirs = client.getpeercert()
    assert theirs, "the handshake demands a certificate"
    return ssl.cert_time_to_seconds(str(theirs["notAfter"]))


def _advance_handshake(side: ssl.SSLObject) -> bool:
    try:
        side.do_handshake()
    except ssl.SSLWantReadError:
        return False
    return True


_EXTENDED_KEY_USAGE_OID: Final = bytes.fromhex(
    "0603551d25"
)  # object identifiers, as X.509 has them
_SERVER_AUTH_OID: Final = bytes.fromhex("06082b06010505070301")


def is_client_only_certificate(tls: ssl.SSLObject) -> bool:
    """Whether the other side's certificate says that it is none of a server, so of no node.

    Where a node dials, OpenSSL looks at that itself. The CA has signed every byte, so that it is
    enough to find the identifiers.
    """
    certificate = tls.getpeercert(binary_form=True) or b""
    return _EXTENDED_KEY_USAGE_OID in certificate and _SERVER_AUTH_OID not in certificate


_OPENSSL_REASON_TEXTS: Final = {  # what OpenSSL says, and what it means here
    "unable to get local issuer certificate": "the certificate is of another CA",
    "self-signed certificate in certificate chain": "the certificate is of another CA",
    "self-signed certificate": "the certificate is of no CA",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it shows no certificate",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it demands a certificate",
    "TLSV1_ALERT_UNKNOWN_CA": "it does not know the CA of this node's certificate",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it says that this node's certificate has expired",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it refuses this node's certificate",
}


def describe_ssl_error(error: ssl.SSLError) -> str:
    """The cause, without numbers and lines of C."""
    if isinstance(error, ssl.SSLCertVerificationError):
        reason = error.verify_message
    else:
        reason = error.reason or "unknown error"
    return _OPENSSL_REASON_TEXTS.get(reason, reason.replace("_", " ").lower())
