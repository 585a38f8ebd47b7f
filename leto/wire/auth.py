"""Challenge-response authentication with the cluster's shared secret.

A proof is an HMAC-SHA256 over the sender's role in the connection and the handshake data of both
sides, which includes a nonce from each. So it cannot be replayed on another connection, or
reflected back to its sender.

The proof authenticates only the start of a connection. Protection against a man in the middle
requires TLS.
"""

from hashlib import sha256
from hmac import digest
from typing import Final

import attrs

from leto.checksums import join_parts
from leto.wire.values import Parts, Reader, blob_parts, read_blob

NONCE_BYTES: Final = 16


@attrs.frozen
class Proof:
    """The response to a peer's `Hello`, which proves that the sender knows the secret."""

    proof: bytes


def compute_proof(secret: str, role: bytes, *transcript: bytes) -> bytes:
    """Return the HMAC of the sender's `role` and the handshake `transcript`, keyed by the secret.

    Each input is prefixed with its length, so that the concatenation is unambiguous.
    """
    parts = [part for blob in (role, *transcript) for part in blob_parts(blob)]
    return digest(sha256(secret.encode()).digest(), join_parts(parts), "sha256")


def put_proof(proof: Proof) -> Parts:
    """Encode a `Proof` as a frame body."""
    return blob_parts(proof.proof)


def read_proof(reader: Reader) -> Proof:
    """Decode a `Proof` from a frame body."""
    return Proof(read_blob(reader))
