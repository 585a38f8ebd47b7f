"""Clients whose leader dies before they hear of their write, and which ask again."""

import re
from functools import partial
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from leto_adapters.processes import wait_until

PAGE = Path(__file__).parents[2] / "docs" / "how-to" / "repeat-writes-safely.md"


@pytest.fixture
def session_class(monkeypatch):
    """The class that the page tells its readers to use."""
    (code,) = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    page = {}
    # redis-py would dial a dead node for seconds before the class can try the next one.
    monkeypatch.setattr(redis, "Redis", partial(redis.Redis, retry=Retry(NoBackoff(), 0)))
    exec(code, page)
    return page["Session"]


def leader_of(nodes):
    """The leader, once there is one."""
    assert wait_until(lambda: any(node.is_leading() for node in nodes), timeout_s=60)
    return next(node for node in nodes if node.is_leading())


def test_a_repeated_increment_is_counted_once_though_the_leader_died(
    cluster_of_three, session_class
):
    leader = leader_of(cluster_of_three)
    session = session_class([leader.port])
    increment = ("SESSION", "PERFORM", session.session, 1, 1, "INCR", "once")
    first = session.send(*increment)
    leader.kill()
    others = [node for node in cluster_of_three if node is not leader]

    successor = leader_of(others)
    other = session_class([successor.port])  # another process: what counts is in the command
    again = [other.send(*increment) for _ in range(2)]
    leader.start()
    assert wait_until(leader.is_ready, timeout_s=60)

    assert [1, 1, 1] == [first, *again]
    assert b"1" == redis.Redis(port=leader.port).get("once")


def test_the_class_of_the_page_counts_right_while_leaders_die(cluster_of_three, session_class):
    session = session_class([node.port for node in cluster_of_three])
    counted = []

    for _ in range(2):
        counted += [session.write("INCR", "visits") for _ in range(5)]
        leader = leader_of(cluster_of_three)
        leader.kill()
        counted += [session.write("INCR", "visits") for _ in range(5)]
        leader.start()
        assert wait_until(leader.is_ready, timeout_s=60)

    assert list(range(1, 21)) == counted


def test_a_session_that_has_ended_is_told_clearly(cluster_of_three, session_class):
    session = session_class([node.port for node in cluster_of_three])
    session.send("SESSION", "CLOSE", session.session)

    with pytest.raises(redis.ResponseError, match=r"^NOSESSION \d+ is not a session"):
        session.write("INCR", "never")

    assert redis.Redis(port=leader_of(cluster_of_three).port).get("never") is None
