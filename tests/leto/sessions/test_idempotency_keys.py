"""The table of idempotency keys, against a model that keeps everything."""

import random

import pytest

from leto.sessions import NamedAnswers, evicted_keys, idempotency_keys
from leto.sessions.idempotency_keys import NAME_TTL_MS

pytestmark = pytest.mark.plain


@pytest.fixture(autouse=True)
def small_table(monkeypatch):
    monkeypatch.setattr(idempotency_keys, "NAMES_MAX", 3)


def restored(keys):
    copy = NamedAnswers()
    for key, entry in keys.freeze():
        copy.restore(key, *entry)
    for number, part in keys.freeze_parts().items():
        copy.restore_part(number, part)
    return copy


@pytest.mark.parametrize("seed", range(5))
def test_a_key_is_in_use_for_exactly_its_time(seed, monkeypatch):
    digest = evicted_keys._digest
    monkeypatch.setattr(evicted_keys, "_digest", lambda key: (len(key), digest(key)[1]))
    rng, keys, now_ms = random.Random(seed), NamedAnswers(), NAME_TTL_MS
    keys.keep_all_keys()
    keys.set_ttl(60_000, now_ms)
    model = {}  # the time and the fingerprint of each key; None for a cancelled call
    for fingerprint in range(2, 600):
        now_ms += rng.choice([0, 1_000, 5_000])
        model = {key: each for key, each in model.items() if each[0] >= now_ms - keys.ttl_ms}
        if rng.random() < 0.05:
            keys.set_ttl(rng.choice([10_000, 60_000]), now_ms)
            model = {key: each for key, each in model.items() if each[0] >= now_ms - keys.ttl_ms}
        key, runs = str(rng.randrange(30)), []
        is_new, is_call = key not in model, rng.random() < 0.8

        if is_call:
            keys.perform(key, now_ms, lambda: runs.append(1) or b"", lambda: fingerprint)  # noqa: B023
        else:
            keys.settle(key, now_ms)
        model.setdefault(key, (now_ms, fingerprint if is_call else None))
        keys = rng.choice([keys, restored(keys)])

        assert (is_new and is_call) == bool(runs)
        assert model[key][1] == keys.find_fingerprint(key, now_ms)


def test_new_keys_free_the_memory_of_expired_ones(monkeypatch):
    digest = evicted_keys._digest
    monkeypatch.setattr(evicted_keys, "_digest", lambda key: (digest(key)[0] % 8, digest(key)[1]))
    keys = NamedAnswers()
    keys.keep_all_keys()
    keys.set_ttl(100_000, 0)

    for second in range(2_000):
        keys.perform(str(second), second * 1_000, lambda: b"")

    assert sum(map(len, keys.freeze_parts().values())) < 16 * 120  # 100 keys are in use


def test_an_old_log_forgets_an_evicted_key_and_a_cancellation_says_so():
    keys = NamedAnswers()
    for at_ms, key in enumerate("abcd", 1):
        keys.perform(key, at_ms, lambda: b"first")

    keys.keep_all_keys()

    assert b"second" == keys.perform("a", 5, lambda: b"second")
    assert 2 == keys.complete_since_ms(5, origin_ms=0)
