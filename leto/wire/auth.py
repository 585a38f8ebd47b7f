"""How a node proves that it knows the cluster's secret, without sending it.

Responsible for the bytes of a proof: HMAC-SHA256 over which side speaks and what both have said, the
numbers among it that each has chosen for this connection. So a proof is of no use on another
connection, nor for the side that has received it.

It says who was there when the connection began. What follows is as safe as the way it takes: against an
attacker between two nodes only TLS helps.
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
    """A node's answer to the other one's `Hello`."""

    proof: bytes


def compute_proof(secret: str, speaker: bytes, *said: bytes) -> bytes:
    """The proof of one side."""
    parts = [part for blob in (speaker, *said) for part in blob_parts(blob)]
    return digest(sha256(secret.encode()).digest(), join_parts(parts), "sha256")


def put_proof(proof: Proof) -> Parts:
    """The body of a Proof."""
    return blob_parts(proof.proof)


def read_proof(reader: Reader) -> Proof:
    """Undoes `put_proof`."""
    return Proof(read_blob(reader))
