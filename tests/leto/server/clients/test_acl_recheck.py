"""A change of the ACL fails only those pending requests that it forbids."""

import pytest

from leto.resp import OK, ErrorReply
from leto.server import WriteMode
from leto.server.log import errors

SHOP = "on >secret ~shop:* +@all"
TRANSACTION = ["MULTI", "INCR shop:a", "EVAL return(redis.call('GET','shop:a')) 0", "EXEC"]


def replies_across(world, change, pipeline, *, user="shop"):
    """Return the replies to a pipeline that waits at a follower while the leader changes a user."""
    leader, follower, _ = world.cluster(3, writes=WriteMode.FORWARD)
    operator, client = world.client(leader), world.client(follower)
    operator.execute(f"ACL SETUSER shop {SHOP}")
    assert OK == client.execute(f"AUTH {user} secret")
    follower.cut_off()
    client.send(*pipeline)
    assert OK == operator.execute(f"ACL SETUSER {change}")
    follower.unreachable = False
    world.run(1_000)
    return client.received()


@pytest.mark.parametrize("change", ["colleague on", "shop >another"])
@pytest.mark.parametrize(
    "pipeline",
    [
        TRANSACTION,
        ["MULTI", "GET shop:a", "SELECT 1", "EXEC"],
        ["WATCH shop:a"],
        ["ACL SETUSER third"],
        ["CONFIG SET maxmemory 1gb"],
        ["INCR shop:a", "QUIT"],
    ],
    ids=" ".join,
)
def test_a_request_that_is_still_allowed_succeeds(world, change, pipeline):
    replies = replies_across(world, change, pipeline)

    assert len(pipeline) == len(replies)
    assert [] == [reply for reply in replies if isinstance(reply, ErrorReply)]


@pytest.mark.parametrize(
    "change, pipeline",
    [
        ("shop -incr", TRANSACTION),
        ("shop -exec", TRANSACTION),
        ("shop resetkeys", ["MULTI", "GET shop:a", "EXEC"]),
        ("shop -config", ["MULTI", "CONFIG SET maxmemory 1gb", "EXEC"]),
        ("shop resetkeys", ["WATCH shop:a"]),
        ("shop -acl", ["ACL SETUSER shop +acl"]),
        ("shop -config", ["CONFIG SET requirepass mine"]),
    ],
)
def test_a_request_that_is_now_forbidden_is_denied(world, change, pipeline):
    replies = replies_across(world, change, pipeline)

    assert replies[-1].message.startswith("NOPERM ")


def test_a_queued_script_does_not_escape_the_first_restriction_of_its_user(world):
    replies = replies_across(world, "default -get", TRANSACTION, user="default")

    assert errors.USERS_CHANGED == replies[-1]


def test_acl_save_says_that_users_are_durable_already(world):
    assert "already durable" in world.client(world.founded()).execute("ACL SAVE").message
