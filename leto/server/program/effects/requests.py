"""The requests of a log at `EFFECTS_LEVEL`, and the responses to calls that had no effect.

    OUTCOMES revision schema name identity count packed
        A CALL, CALLS or NAMED request (`name`) that the leader has prepared, with its header or
        idempotency key. `packed` has each of its `count` calls, each followed by its response and
        its effects (`pack_responses`). These have the types of the leader's `schema`, and the
        effects may be one of the `deltas`. A single argument is parsed much faster than many.
    REPLY reply
        Takes the place of a request that the leader has declined, and changes nothing.
    REWRITE path ...
        Asks the leader to log its copy of these fields. It becomes the next request, or is ignored.
    CONTENTS revision schema effects
        Replaces whole fields.
    DROPPED host place ...
        See `dropped_values`.

The *revision* counts the OUTCOMES and CONTENTS that have taken effect, and jumps ahead when the
level rises. Each names the revision on which it was prepared, and has no effect on any other. A
CALL, CALLS or NAMED request by itself gets its cached reply, or else `NOT_PREPARED`.
"""

from enum import Enum
from typing import Final, NamedTuple

from leto.replicated.effects.draft import Declined
from leto.resp import Request
from leto.server.program.session_machine import unpack_responses

OUTCOMES: Final = b"OUTCOMES"
REPLY: Final = b"REPLY"
REWRITE: Final = b"REWRITE"
CONTENTS: Final = b"CONTENTS"
DROPPED: Final = b"DROPPED"
REQUESTS: Final = frozenset((OUTCOMES, REPLY, REWRITE, CONTENTS, DROPPED))

_TYPICAL_CALL_BYTES: Final = 256  # four small records

DECLINED_PREFIX: Final = b"{!"
"""The start of a declined call's response, which `Retry` and a reason follow.

Like the response for an exception, it starts with a brace, so change feeds leave it out.
"""


class Outcomes(NamedTuple):
    """The content of an OUTCOMES request. `calls` is the request that the leader has prepared."""

    revision: int
    schema_id: bytes
    calls: Request
    responses: list[bytes]
    effects: list[bytes]


def decode_outcomes(request: Request) -> Outcomes:
    """Decode an OUTCOMES request."""
    _, revision, schema_id, name, identity, count, packed = request
    parts = unpack_responses(packed, 3 * int(count))
    return Outcomes(
        int(revision), schema_id, (name, identity, *parts[::3]), parts[1::3], parts[2::3]
    )


def weigh_calls(count: int, size_bytes: int) -> int:
    """Return how many typical calls take as long to apply as `count` calls of this total size."""
    return max(count, size_bytes // _TYPICAL_CALL_BYTES)


def weigh_outcomes(request: Request) -> int:
    """Return the result of `weigh_calls` for an OUTCOMES request."""
    return weigh_calls(int(request[5]), len(request[6]))


class Retry(Enum):
    """When the caller should repeat a call that the leader has declined."""

    NOW = b"0"
    AFTER_HANDOVER = b"1"
    WHEN_HOST_RETURNS = b"2"
    NEVER = b"-"


NOT_PREPARED: Final = DECLINED_PREFIX + Retry.NOW.value


class CallDeclined(Declined):
    """The leader's reason not to serve a call. `successor` names a host that should lead."""

    def __init__(
        self, retry: Retry, reason: str = "", successor: str = "", *, remedy: str = ""
    ) -> None:
        text = f"{reason}. {remedy}" if remedy else reason
        super().__init__(text)
        self.response = DECLINED_PREFIX + retry.value + text.encode(errors="replace")
        self.reason, self.successor = reason, successor


def decode_declined(response: bytes) -> tuple[Retry, str]:
    """Return when to repeat a declined call, and the reason."""
    content = response.removeprefix(DECLINED_PREFIX)
    return Retry(content[:1]), content[1:].decode()
