"""Settings that belong to the whole cluster."""

from leto.resp import OK


def test_config_get_shows_only_whether_there_is_a_password(world):
    client = world.client(world.founded())
    assert (b"requirepass", b"") == client.execute("CONFIG GET requirepass")

    assert OK == client.execute("CONFIG SET requirepass secret")
    client.execute("AUTH secret")

    assert (b"requirepass", b"(hidden)") == client.execute("CONFIG GET requirepass")


def test_a_follower_that_redirects_writes_still_accepts_config_set(world):
    _, follower = world.cluster(2)

    assert OK == world.client(follower).execute("CONFIG SET maxmemory-policy allkeys-lru")
