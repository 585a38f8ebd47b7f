"""The requests of a log at `EFFECTS_LEVEL`, and the responses to calls that had no effect.

    OUTCOMES revision schema packed request...
        A CALL, CALLS or NAMED `request` that the leader has prepared. `packed` has the response and
        the effects of each call (`pack_responses`), in the types of the leader's `schema`.
    REPLY reply
        Takes the place of a request that the leader has declined, and changes nothing.
    REWRITE path ...
        Asks the leader to log its copy of these fields. It becomes the next request, or is ignored.
    CONTENTS revision schema effects
        Replaces whole fields.
    DROPPED host place ...
        See `dropped_values`.

The *revision* counts the OUTCOMES and CONTENTS that have taken effect. Each names the revision on
which it was prepared, and has no effect on any other. A CALL, CALLS or NAMED request by itself gets
its cached reply, or else `NOT_PREPARED`.
"""

from enum import Enum
from typing import Final

from leto.replicated.effects.draft import Declined

OUTCOMES: Final = b"OUTCOMES"
REPLY: Final = b"REPLY"
REWRITE: Final = b"REWRITE"
CONTENTS: Final = b"CONTENTS"
DROPPED: Final = b"DROPPED"
REQUESTS: Final = frozenset((OUTCOMES, REPLY, REWRITE, CONTENTS, DROPPED))

DECLINED_PREFIX: Final = b"{!"
"""The start of a declined call's response, which `Retry` and a reason follow.

Like the response for an exception, it starts with a brace, so change feeds leave it out.
"""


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
