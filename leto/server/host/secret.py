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
from leto.wire import NONCE_BYTES, Hello, Proof, compute_proof

if TYPE_CHECKING:
    from collections.abc import Generator

    from leto.resp import Reply, Request
    from leto.server.host.randomness import SecureRandom
    from leto.server.settings import Settings
    from leto.wire import PeerMessage

SECRET_REMEDY: Final = "start every node with the same -secret"  # noqa: S105 - advice

_RESPONDER_LABEL, _REQUESTER_LABEL = b"asked", b"asker"
_ACCEPTOR_LABEL, _DIALER_LABEL = b"dialled", b"dialler"
_WRONG_SECRET: Final = ErrorReply(f"NOAUTH that is not the secret of this cluster: {SECRET_REMEDY}")


Challenge: TypeAlias = tuple[bytes, bytes]
"""The random numbers of both sides."""

AuthExchange: TypeAlias = "Generator[Request, Reply, str | None]"
"""Yields the requests, and is sent the replies; returns why the other node is refused, or None."""

LinkHandshake: TypeAlias = "Generator[Hello | Proof, PeerMessage, Hello | str]"
"""Yields the words for a link, and is sent those of the peer; returns its Hello, or why it is refused."""

_INTER_NODE_SUBCOMMANDS: Final = frozenset([b"PROVE", b"AS", b"GROUP", b"TELL", b"RELAY"])


def is_inter_node_command(request: Request) -> bool:
    """Whether only nodes send this command: the table of commands does not show it."""
    return request[0].upper() == b"RAFT" and request[1].upper() in _INTER_NODE_SUBCOMMANDS


class ClusterSecret:
    """The secrets of this node, and the proofs that it gives and accepts."""

    def __init__(self, settings: Settings, secure_random: SecureRandom) -> None:
        self._secure_random = secure_random
        self._accepted_secrets = settings.secrets  # this node proves the first
        self.is_optional = settings.secret_optional  # nodes without a secret are accepted, too

    @property
    def is_set(self) -> bool:
        """Whether other nodes have to prove a secret."""
        return bool(self._accepted_secrets)

    def set_secrets(self, secrets: tuple[str, ...]) -> None:
        """Use these secrets from now on. Existing links stay."""
        self._accepted_secrets = secrets

    def new_nonce(self) -> bytes:
        """A new random number; empty without a secret."""
        return self._secure_random.random_bytes(NONCE_BYTES) if self.is_set else b""

    def _compute_proof(self, speaker: bytes, *said: bytes) -> bytes:
        return compute_proof(self._accepted_secrets[0], speaker, *said)

    def _is_valid_proof(self, proof: bytes, speaker: bytes, *said: bytes) -> bool:
        return any(
            compare_digest(compute_proof(secret, speaker, *said), proof)
            for secret in self._accepted_secrets
        )

    # --- links ---------------------------------------------------------------------------

    def link_handshake(self, ours: Hello, *, is_outbound: bool) -> LinkHandshake:
        """Do this node's part of the handshake on a link: both sides say hello and prove the secret."""
        nonce = self.new_nonce()
        theirs = yield attrs.evolve(ours, nonce=nonce)
        if not isinstance(theirs, Hello):
            return "it did not say hello first"
        if not self.is_set or (not theirs.nonce and self.is_optional):
            return theirs
        if not theirs.nonce:
            return f"{ours} refuses {theirs}: it knows no secret: {SECRET_REMEDY}"
        us, them = b"%d %b" % (ours.node_id, nonce), b"%d %b" % (theirs.node_id, theirs.nonce)
        said = (us, them) if is_outbound else (them, us)
        we, they = (
            (_DIALER_LABEL, _ACCEPTOR_LABEL) if is_outbound else (_ACCEPTOR_LABEL, _DIALER_LABEL)
        )
        answer = yield Proof(self._compute_proof(we, *said))
        if isinstance(answer, Proof) and self._is_valid_proof(answer.proof, they, *said):
            return theirs
        return f"{ours} refuses {theirs}: it has another secret: {SECRET_REMEDY}"

    # --- the client port -------------------------------------------------------------------

    def answer_challenge(
        self, request: Request, last: Challenge | None
    ) -> tuple[Reply, Challenge | None]:
        """Answer RAFT PROVE; `last` is the last challenge on this connection."""
        if not self.is_set:
            return ErrorReply(f"ERR this node has no secret: {SECRET_REMEDY}"), None
        match request[2:]:
            case (number,) if len(number) == NONCE_BYTES:
                ours = self.new_nonce()
                return (ours, self._compute_proof(_RESPONDER_LABEL, number, ours)), (number, ours)
            case (number, proof) if last is not None and last[0] == number:
                is_right = self._is_valid_proof(proof, _REQUESTER_LABEL, *last)
                return (OK if is_right else _WRONG_SECRET), None
        return _WRONG_SECRET, None

    def auth_exchange(self) -> AuthExchange:
        """Prove the secret at another node's client port, and check the proof of that node."""
        number = self.new_nonce()
        reply, is_believed = (yield b"RAFT", b"PROVE", number), False
        match reply:
            case (bytes(theirs), bytes(proof)) if self._is_valid_proof(
                proof, _RESPONDER_LABEL, number, theirs
            ):
                reply = yield (
                    b"RAFT",
                    b"PROVE",
                    number,
                    self._compute_proof(_REQUESTER_LABEL, number, theirs),
                )
                is_believed = reply == OK
        if is_believed or (isinstance(reply, ErrorReply) and self.is_optional):
            return None
        return f"it does not know the secret of this node: {SECRET_REMEDY}"
