"""Random commands on values that grow past the limits of their packed forms, and shrink again."""

from random import Random

import pytest

from tests.support.redis_agreement import assert_agreement

# A word in lower case stands for a random argument; see `random_requests`.
TEMPLATES = {
    "hash": "HSET a member member, HDEL a member, HGET a member, HGETALL a, HINCRBY a member 1",
    "set": "SADD a member, SREM a member, SISMEMBER a member, SMEMBERS a, SDIFFSTORE a a b",
    "sorted set": (
        "ZADD a score member, ZREM a member, ZINCRBY a score member, ZRANK a member, ZPOPMIN a,"
        " ZRANGE a 0 -1 WITHSCORES, ZCOUNT a score score, ZUNIONSTORE a 2 a b"
    ),
}


def random_requests(templates, initial_count, member_bytes):
    """Return `initial_count` additions with the first template, and then a mix of all templates."""
    rng = Random(initial_count)
    add, *others = [template.encode().split() for template in templates.split(",")]
    members = [(b"%d" % number).ljust(member_bytes, b"m") for number in range(2 * initial_count)]
    new_members = iter(members)

    def fill(template, member):
        arguments = {b"member": member, b"score": b"%d" % rng.randrange(20)}
        return tuple([arguments.get(word, word) for word in template])

    requests = [fill(add, next(new_members)) for _ in range(initial_count)]
    mix = rng.choices([add] * len(others) + others, k=100)
    return requests + [fill(template, rng.choice(members)) for template in mix]


@pytest.mark.parametrize("type_name", TEMPLATES)
@pytest.mark.parametrize("initial_count, member_bytes", [(124, 1), (8, 50), (8, 100), (8, 400)])
def test_values_near_a_limit_are_answered_as_redis_does(
    redis, type_name, initial_count, member_bytes
):
    assert_agreement(redis, random_requests(TEMPLATES[type_name], initial_count, member_bytes))
