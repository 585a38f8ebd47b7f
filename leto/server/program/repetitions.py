"""The answer to a call whose idempotency key may have been used before.

The log only decides whether a call runs. The caller's host then compares the call's arguments with
the fingerprint of the first call with that key.
"""

from collections.abc import Iterable

from leto.server.program.failures import KeyReused, NamedResult, ResultEvicted, given_up
from leto.sessions import NamedAnswers
from leto.sessions.idempotency_keys import NO_FINGERPRINT, fingerprint_of


def first_fingerprint(forms: Iterable[bytes]) -> int:
    """Return the fingerprint to store for a call with these `CallCodec.canonical_forms`."""
    return next(map(fingerprint_of, forms), NO_FINGERPRINT)


def judge_named_call(
    keys: NamedAnswers,
    key: str,
    response: bytes | None,
    forms: Iterable[bytes],
    *,
    stamp_ms: int,
    origin_ms: int,
) -> NamedResult:
    """Return the response that the table has given to a call, or why the caller does not get one.

    Args:
        keys: The table, which has the call's key by now.
        key: The idempotency key.
        response: The result of `NamedAnswers.perform` or `settle`.
        forms: The call's canonical forms; none if it only asks for the outcome.
        stamp_ms: The log's current time.
        origin_ms: The time of the log's first entry, or 0 if that is unknown.
    """
    fingerprint = keys.find_fingerprint(key, stamp_ms)
    if fingerprint is not None and _have_other_arguments(fingerprint, forms):
        return KeyReused(
            "the first call with this idempotency key had other arguments. It was applied, unless"
            " its command raised, and this call was not executed. A repetition must pass the same"
            " arguments, and only a different request needs a new key"
        )
    if response is not None:
        return response
    if fingerprint is not None:
        return ResultEvicted(
            "the first call with this idempotency key was applied, unless its command raised, but"
            " its result is no longer kept. It was not executed again"
        )
    return given_up(keys.complete_since_ms(stamp_ms, origin_ms))


def _have_other_arguments(fingerprint: int, forms: Iterable[bytes]) -> bool:
    if fingerprint == NO_FINGERPRINT:
        return False
    is_compared = False
    for form in forms:
        if fingerprint_of(form) == fingerprint:
            return False
        is_compared = True
    return is_compared
