"""A node's randomness, time and subscribers affect only the code that runs on that node alone."""

import pytest

from leto.resp import OK, ErrorReply, encode_request

DRAW = "return math.random(1e9)"
PUBLISH = "return redis.call('PUBLISH', 'news', 'x')"
TICKETS = "SADD tickets " + " ".join(map(str, range(1_000)))


def evaluate(client, script, command="EVAL"):
    client.send_raw(encode_request((*command.encode().split(), script.encode(), b"0")))
    client.world.run(100)
    [reply] = client.received()
    return reply


def test_draws_depend_only_on_the_seed_of_the_world(new_world):
    worlds = [new_world(seed) for seed in (1, 1, 2)]

    first, same, other = [evaluate(world.client(world.founded()), DRAW) for world in worlds]

    assert first == same != other


def test_a_cluster_that_starts_later_pops_other_members(new_world):
    earlier, later, winners = new_world(), new_world(), set()
    later.unix_ms += 1

    for world in earlier, later:
        client = world.client(world.founded())
        client.execute(TICKETS)
        winners.add(client.execute("SPOP tickets 5"))

    assert 2 == len(winners)


def test_a_seed_affects_no_later_script(world):
    client, draws = world.client(world.founded()), set()

    for _ in range(3):
        evaluate(client, "math.randomseed(7)")
        draws.add(evaluate(client, DRAW))

    assert 3 == len(draws)


def test_the_next_leader_draws_other_members(world):
    script = "return redis.call('SRANDMEMBER', 'tickets', 5)"
    first, second, _ = world.cluster()
    client = world.client(first)
    client.execute(TICKETS)
    before = evaluate(client, script)

    assert OK == client.execute("RAFT TRANSFER id2")

    assert before != evaluate(world.client(world.leader([second])), script)


@pytest.mark.parametrize("level", [pytest.param(2, marks=pytest.mark.plain), None])
def test_replicas_stay_equal_although_their_sources_differ(world, monkeypatch, level):
    if level is not None:  # every node runs each script
        monkeypatch.setattr("leto.kv.KeyValueMachine.newest_level", level)
    machines = world.cluster()
    client = world.client(machines[0])
    world.client(machines[0]).execute("SUBSCRIBE news")
    client.execute(TICKETS)
    perform = f"SESSION PERFORM {client.execute('SESSION REGISTER')}"
    script = """return redis.call('RPUSH', 'results', math.random(), redis.call('TIME')[2],
        redis.call('SRANDMEMBER', 'tickets'), redis.call('SPOP', 'tickets'),
        redis.call('PUBLISH', 'news', 'x'))"""

    assert 5 == evaluate(client, script)
    assert 10 == evaluate(client, script, f"{perform} 1 1 EVAL")
    assert 0 == client.execute(f"{perform} 2 1 PUBLISH news x")
    client.send(f"{perform} 3 1 SPOP tickets", "MULTI", "RANDOMKEY", "SPOP tickets", "EXEC")
    world.run(200)

    assert 1 == len({machine.node.status.machine.digest() for machine in machines})


def test_a_script_counts_the_subscribers_of_each_kind(world):
    machine = world.founded()
    world.client(machine).send("SUBSCRIBE news", "PSUBSCRIBE n* other*", "SSUBSCRIBE news")
    client = world.client(machine)

    assert 2 == evaluate(client, PUBLISH)
    assert 1 == evaluate(client, PUBLISH.replace("PUBLISH", "SPUBLISH"))


def test_a_script_that_is_rolled_back_delivers_nothing(world):
    machine = world.founded()
    subscriber = world.client(machine)
    subscriber.execute("SUBSCRIBE news")

    reply = evaluate(world.client(machine), "redis.call('PUBLISH', 'news', 1) while true do end")

    assert isinstance(reply, ErrorReply)
    assert [] == subscriber.received()
