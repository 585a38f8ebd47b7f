"""The transition from release 0.12.0, whose nodes cannot encrypt with their secret.

If the other end does not answer in TLS, the world dials it again without encryption. Anybody on the
network could provoke that. So the dialling side then marks the nonce of its challenge, which both
proofs cover. A node of 0.12.0 ignores the mark. A later one rejects it, like a TLS server in RFC
7507. So two later nodes encrypt, or do not talk.

The release after 0.13.0 deletes this module. Unless the secret is optional, it then closes each
link and rejects each RAFT PROVE for which `ConnectionTable.is_downgraded` holds. That also ends the
proof which anybody can get today, and with which a short secret can be guessed. The clients of an
object can do that with `ClusterSecret.sign`, so it should then use the stretched key.
"""

from typing import Final

from leto.resp import ErrorReply

# It has no comma, which a field of INFO would replace.
DOWNGRADE: Final = "something between the two sides has prevented their encryption: let TLS pass"
DOWNGRADE_REPLY: Final = ErrorReply(f"ERR {DOWNGRADE}")

_MARK: Final = b"DOWN"


def mark_nonce(nonce: bytes) -> bytes:
    """Return a nonce of the same length, which says that its sender would have encrypted."""
    return _MARK + nonce[len(_MARK) :]


def is_marked(nonce: bytes) -> bool:
    """Return whether the sender of a nonce would have encrypted."""
    return nonce.startswith(_MARK)
