"""The cluster's secret, at both ports.

Responsible for deciding which connections come from nodes of this cluster. On a link each side proves the secret
after its `Hello`. At the client port nodes ask to join, and nodes of earlier releases forward commands of their clients:

    RAFT PROVE number          the asked node's own number, and its proof
    RAFT PROVE number proof    OK
    RAFT AS user               OK: the next command is one of that user

Without a secret, every node is accepted without a proof. While an operator replaces the secret, there are several: a
node proves the first of its secrets, and accepts a proof of any of them.
"""

from __future__ import annotations

from hmac import compare_digest
from typing import TYPE_CHECKING, Final, TypeAlias

import attrs

from leto.resp import OK, ErrorReply
from leto.wire import NONCE_BYTES, Hello, Proof, prove

if TYPE_CHECKING:
    from collections.abc import Generator

    from leto.resp import Reply, Request
    from leto.server.host.randomness import Secrets
    from leto.server.settings import Settings
    from leto.wire import Word

REMEDY: Final = "start every node with the same -secret"

_ASKED, _ASKER = b"asked", b"asker"
_DIALLED, _DIALLER = b"dialled", b"dialler"
_WRONG: Final = ErrorReply(f"NOAUTH that is not the secret of this cluster: {REMEDY}")


Challenge: TypeAlias = tuple[bytes, bytes]
"""The random numbers of both sides."""

Introduction: TypeAlias = "Generator[Request, Reply, str | None]"
"""Yields the requests, and is sent the replies; returns why the other node is refused, or None."""

Greeting: TypeAlias = "Generator[Hello | Proof, Word, Hello | str]"
"""Yields the words for a link, and is sent those of the peer; returns its Hello, or why it is refused."""

_BETWEEN_NODES: Final = frozenset([b"PROVE", b"AS", b"GROUP", b"TELL", b"RELAY"])


def is_between_nodes(request: Request) -> bool:
    """Whether only nodes send this command: the table of commands does not show it."""
    return request[0].upper() == b"RAFT" and request[1].upper() in _BETWEEN_NODES


class ClusterSecret:
    """The secrets of this node, and the proofs that it gives and accepts."""

    def __init__(self, settings: Settings, secrets: Secrets) -> None:
        self._secrets = secrets
        self._known = settings.secrets  # this node proves the first
        self.is_optional = settings.secret_optional  # nodes without a secret are accepted, too

    @property
    def is_set(self) -> bool:
        """Whether other nodes have to prove a secret."""
        return bool(self._known)

    def learn(self, secrets: tuple[str, ...]) -> None:
        """Use these secrets from now on. Existing links stay."""
        self._known = secrets

    def challenge(self) -> bytes:
        """A new random number; empty without a secret."""
        return self._secrets.take(NONCE_BYTES) if self.is_set else b""

    def _proof(self, speaker: bytes, *said: bytes) -> bytes:
        return prove(self._known[0], speaker, *said)

    def _is_proof(self, proof: bytes, speaker: bytes, *said: bytes) -> bool:
        return any(compare_digest(prove(secret, speaker, *said), proof) for secret in self._known)

    # --- links ---------------------------------------------------------------------------

    def greet(self, ours: Hello, *, dialled: bool) -> Greeting:
        """Do this node's part of the handshake on a link: both sides say hello and prove the secret."""
        nonce = self.challenge()
        theirs = yield attrs.evolve(ours, nonce=nonce)
        if not isinstance(theirs, Hello):
            return "it did not say hello first"
        if not self.is_set or (not theirs.nonce and self.is_optional):
            return theirs
        if not theirs.nonce:
            return f"{ours} refuses {theirs}: it knows no secret: {REMEDY}"
        us, them = b"%d %b" % (ours.node_id, nonce), b"%d %b" % (theirs.node_id, theirs.nonce)
        said = (us, them) if dialled else (them, us)
        we, they = (_DIALLER, _DIALLED) if dialled else (_DIALLED, _DIALLER)
        answer = yield Proof(self._proof(we, *said))
        if isinstance(answer, Proof) and self._is_proof(answer.proof, they, *said):
            return theirs
        return f"{ours} refuses {theirs}: it has another secret: {REMEDY}"

    # --- the client port -------------------------------------------------------------------

    def answer(self, request: Request, last: Challenge | None) -> tuple[Reply, Challenge | None]:
        """Answer RAFT PROVE; `last` is the last challenge on this connection."""
        if not self.is_set:
            return ErrorReply(f"ERR this node has no secret: {REMEDY}"), None
        match request[2:]:
            case (number,) if len(number) == NONCE_BYTES:
                ours = self.challenge()
                return (ours, self._proof(_ASKED, number, ours)), (number, ours)
            case (number, proof) if last is not None and last[0] == number:
                is_right = self._is_proof(proof, _ASKER, *last)
                return (OK if is_right else _WRONG), None
        return _WRONG, None

    def introduce(self) -> Introduction:
        """Prove the secret at another node's client port, and check the proof of that node."""
        number = self.challenge()
        reply, is_believed = (yield b"RAFT", b"PROVE", number), False
        match reply:
            case (bytes(theirs), bytes(proof)) if self._is_proof(proof, _ASKED, number, theirs):
                reply = yield b"RAFT", b"PROVE", number, self._proof(_ASKER, number, theirs)
                is_believed = reply == OK
        if is_believed or (isinstance(reply, ErrorReply) and self.is_optional):
            return None
        return f"it does not know the secret of this node: {REMEDY}"
