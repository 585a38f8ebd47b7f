"""What travels between nodes, as bytes.

Reading order: `values` (the bytes of entries, marks, configurations; the log on disk
shares them), `frames` (cutting a stream into pieces), `handshake` (which nodes may
talk), `auth` (of the cluster's secret), `forwarding` (what leaders do for other nodes' clients), `consistency_check` (what all of them hold), `messages` (the table of all that nodes say).

A link feeds what arrives to its `FrameReader`, `decode`s each frame, and transmits
what `encode` returns. The first word on each side is `Hello`; `check_hello` decides.
"""

from leto.wire.auth import NONCE_BYTES, Proof, compute_proof
from leto.wire.consistency_check import CheckMessage, Subject
from leto.wire.forwarding import (
    AdminCommandResponse,
    BatchRejected,
    ForwardedAdminCommand,
    ForwardedBatch,
    RejectionCode,
)
from leto.wire.frames import FRAME_BYTES_MAX, FRAME_MAGIC, Frame, FrameReader
from leto.wire.handshake import (
    NO_NODE,
    WIRE_MAJOR,
    WIRE_MINOR,
    Goodbye,
    GoodbyeCode,
    Hello,
    Ping,
    check_hello,
)
from leto.wire.messages import (
    LONG_STRING_OFFSETS,
    PeerMessage,
    ServerMessage,
    Unreadable,
    decode,
    encode,
    encode_as_body,
)
from leto.wire.values import NO_CLUSTER, ClusterId

__all__ = [
    "FRAME_BYTES_MAX",
    "FRAME_MAGIC",
    "FRAME_MARK",
    "LONG_AT",
    "LONG_STRING_OFFSETS",
    "NONCE_BYTES",
    "NO_CLUSTER",
    "NO_NODE",
    "WIRE_MAJOR",
    "WIRE_MINOR",
    "AdminCommandResponse",
    "BatchRefused",
    "BatchRejected",
    "CheckMessage",
    "ClusterId",
    "ComparisonWord",
    "ForServers",
    "ForwardedAdminCommand",
    "ForwardedBatch",
    "ForwardedOrder",
    "Frame",
    "FrameReader",
    "Goodbye",
    "GoodbyeCode",
    "Hello",
    "OrderAnswered",
    "PeerMessage",
    "Ping",
    "Proof",
    "RefusalCode",
    "RejectionCode",
    "ServerMessage",
    "Subject",
    "Unreadable",
    "Word",
    "check_hello",
    "compute_proof",
    "decode",
    "encode",
    "encode_as_body",
    "frame_for",
    "judge_hello",
    "prove",
]


# Names from earlier releases.
BatchRefused = BatchRejected
ComparisonWord = CheckMessage
FRAME_MARK = FRAME_MAGIC
ForServers = ServerMessage
ForwardedOrder = ForwardedAdminCommand
LONG_AT = LONG_STRING_OFFSETS
OrderAnswered = AdminCommandResponse
RefusalCode = RejectionCode
Word = PeerMessage
frame_for = encode_as_body
judge_hello = check_hello
prove = compute_proof
