"""The commands that a connection answers by itself."""

import re
from hashlib import sha1

import pytest

from leto.resp import OK, ErrorReply, MapReply, Simple, encode_request

SYNTAX = ErrorReply("ERR syntax error")
WRONG_PASSWORD = ErrorReply("WRONGPASS invalid username-password pair or user is disabled.")


@pytest.fixture
def client(world):
    return world.client(world.founded())


@pytest.fixture
def other(world, client):
    return world.client(world.machines[0])


@pytest.mark.parametrize(
    "command,reply",
    [
        ("PING", Simple("PONG")),
        ("PING hello", b"hello"),
        ("PING a b", ErrorReply("ERR wrong number of arguments for 'ping' command")),
        ("ECHO x", b"x"),
        ("SELECT 0", OK),
        ("SELECT 15", OK),
        ("SELECT 16", ErrorReply("ERR DB index is out of range")),
        ("SELECT -1", ErrorReply("ERR DB index is out of range")),
        ("SELECT x", ErrorReply("ERR value is not an integer or out of range")),
        ("CLIENT GETNAME", None),
        ("CLIENT SETNAME x\ny", ErrorReply(
            "ERR Client names cannot contain spaces, newlines or special characters."
        )),
        ("CLIENT SETINFO lib-name redis-py", OK),
        ("CLIENT SETINFO LIB-VER 1.2.3", OK),
        ("CLIENT SETINFO lib-name a\nb", ErrorReply(
            "ERR lib-name cannot contain spaces, newlines or special characters."
        )),
        ("CLIENT SETINFO lib-colour red", ErrorReply("ERR Unrecognized option 'lib-colour'")),
        ("CLIENT ID x", ErrorReply("ERR wrong number of arguments for 'client|id' command")),
        ("CLIENT LIST x", SYNTAX),
        ("CLIENT LIST TYPE x", ErrorReply("ERR Unknown client type 'x'")),
        ("CLIENT LIST ID 1 x", ErrorReply("ERR Invalid client ID")),
        ("CLIENT KILL 1.2.3.4:5", ErrorReply("ERR No such client")),
        ("CLIENT KILL ID 0", ErrorReply("ERR client-id should be greater than 0")),
        ("CLIENT KILL TYPE normal USER x", ErrorReply("ERR No such user 'x'")),
        ("CLIENT KILL ID 99 TYPE", SYNTAX),
        ("CLIENT KILL ID 99 SKIPME no", 0),
        ("CLIENT KILL MAXAGE 0", ErrorReply("ERR maxage should be greater than 0")),
        ("CLIENT KILL MAXAGE 1000 NOT-NAME x IP 127.0.0.1", 0),
        ("CLIENT KILL NOT-DB 16", ErrorReply("ERR NOT-DB number should be between 0 and 15")),
        ("CLIENT KILL FLAGS Z", ErrorReply("ERR Unknown flags found in the provided filter: Z")),
        ("CLIENT TRACKINGINFO", (b"flags", (b"off",), b"redirect", -1, b"prefixes", ())),
        ("CLIENT PAUSE 1 READ", ErrorReply("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        ("CLIENT HELP x", ErrorReply("ERR wrong number of arguments for 'client|help' command")),
        ("CLIENT NOPE", ErrorReply("ERR unknown subcommand 'NOPE'. Try CLIENT HELP.")),
        ("COMMAND COUNT x", ErrorReply(
            "ERR wrong number of arguments for 'command|count' command"
        )),
        ("READONLY", OK),
        ("READWRITE", OK),
        ("EXEC", ErrorReply("ERR EXEC without MULTI")),
        ("DISCARD", ErrorReply("ERR DISCARD without MULTI")),
        ("RESET", Simple("RESET")),
        ("HELLO 4", ErrorReply("NOPROTO unsupported protocol version")),
        ("HELLO x", ErrorReply("ERR Protocol version is not an integer or out of range")),
        ("HELLO -3", ErrorReply("NOPROTO unsupported protocol version")),
        ("HELLO 03", ErrorReply("ERR Protocol version is not an integer or out of range")),
        ("HELLO 3 SETNAME x AUTH a b", WRONG_PASSWORD),
        ("HELLO 3 AUTH default", ErrorReply("ERR Syntax error in HELLO option 'AUTH'")),
        ("AUTH a b", WRONG_PASSWORD),
        ("AUTH default b", OK),
        ("AUTH a b c", SYNTAX),
        ("SELECT 2147483648", ErrorReply(
            "ERR value is out of range, value must between -2147483648 and 2147483647"
        )),
        ("HELLO 3 SETNAME", ErrorReply("ERR Syntax error in HELLO option 'SETNAME'")),
        ("HELLO 3 SETNAME \n", ErrorReply(
            "ERR Client names cannot contain spaces, newlines or special characters."
        )),
    ],
)  # fmt: skip
def test_replies_are_those_of_redis(client, command, reply):
    assert reply == client.execute(command)


def test_clients_are_listed_with_what_they_say_of_themselves(world, client):
    client.send("CLIENT SETNAME worker", "CLIENT SETINFO lib-name redis-py", "READONLY")
    client.received()
    world.run(2_000)
    other = world.client(world.machines[0])

    listed = other.execute("CLIENT LIST")

    assert isinstance(listed, bytes)
    first, second = listed.decode().splitlines()
    assert first.startswith("id=")
    assert " name=worker age=2 idle=2 flags=r db=0 sub=0 psub=0 ssub=0 multi=-1 watch=0 " in first
    assert " resp=2 lib-name=redis-py lib-ver=" in first
    assert " name= age=0 idle=0 flags=N db=0 " in second
    assert f"{second}\n".replace("client|list", "client|info").encode() == other.execute(
        "CLIENT INFO"
    )


def test_clients_are_chosen_by_all_filters_together(world, client):
    client.send("CLIENT SETNAME old", "SELECT 3")
    client.received()
    world.run(5_000)
    other = world.client(world.machines[0])
    other.execute("CLIENT SETNAME new")

    def names(filters):
        return re.findall(rb" name=(\w+) ", other.execute(f"CLIENT LIST {filters}"))

    assert (
        [b"old"] == names("MAXAGE 5") == names("DB 3") == names("NOT-NAME new") == names("IDLE 4")
    )
    assert [b"new"] == names("NOT-DB 3") == names("NAME new FLAGS N")
    assert [] == names("DB 3 NAME new") == names("SKIPME yes NAME new")
    assert 1 == other.execute("CLIENT KILL MAXAGE 5")
    assert [b"new"] == names("SKIPME no")


def test_a_client_keeps_its_name_until_it_is_reset(client):
    assert OK == client.execute("CLIENT SETNAME worker")
    assert b"worker" == client.execute("CLIENT GETNAME")

    client.execute("RESET")

    assert client.execute("CLIENT GETNAME") is None


def test_hello_answers_in_the_protocol_that_it_chooses(client):
    flat = client.execute("HELLO")
    assert isinstance(flat, tuple)
    assert (b"server", b"redis") == flat[:2]

    reply = client.execute("HELLO 3 SETNAME x AUTH default any SETNAME worker")

    assert isinstance(reply, MapReply)
    assert 3 == dict(reply.pairs)[b"proto"]
    assert b"master" == dict(reply.pairs)[b"role"]
    assert b"worker" == client.execute("CLIENT GETNAME")


def test_replies_in_a_pipeline_are_in_the_protocol_of_their_time(client):
    client.send("CLIENT GETNAME", "HELLO 3", "CLIENT GETNAME", "HELLO 2")

    first, hello, second, back = client.received()
    assert first is None
    assert second is None
    assert isinstance(hello, MapReply)
    assert isinstance(back, tuple)


def test_quit_is_answered_behind_everything_before_it_and_closes(world, client):
    world.machines[0].holds_disk = True
    client.send("SET a b", "QUIT", "SET c d")
    assert not client.is_closed

    world.machines[0].release_disk()

    assert [OK, OK] == client.received()
    assert client.is_closed


def test_clients_are_listed_and_killed_by_what_they_are(client, other):
    own_id, other_id = client.execute("CLIENT ID"), other.execute("CLIENT ID")
    other.execute("SUBSCRIBE news")
    (hearer,) = client.execute("CLIENT LIST TYPE pubsub").splitlines()

    assert hearer == client.execute(f"CLIENT LIST ID {other_id} 99").strip()
    assert 1 == client.execute("CLIENT KILL TYPE pubsub SKIPME no")
    assert other.is_closed
    assert 1 == client.execute(f"CLIENT KILL ID {own_id} SKIPME no")
    assert client.is_closed


def test_a_client_that_wants_no_replies_gets_messages_alone(client, other):
    client.send("SET a 1", "CLIENT REPLY SKIP", "INCR a", "INCR a", "CLIENT REPLY OFF", "INCR a")
    client.send("HELLO 3", "SUBSCRIBE news", "CLIENT REPLY SKIP", "GET a")
    other.execute("PUBLISH news hello")
    client.send("CLIENT REPLY ON", "GET a")

    ok, three, subscribed, message, on, four = client.received()

    assert [OK, 3, OK, b"4"] == [ok, three, on, four]
    assert (b"subscribe", b"news", 1) == subscribed.members
    assert (b"message", b"news", b"hello") == message.members


def test_a_pause_of_writes_lets_scripts_pass_that_say_they_only_read(world, client, other):
    read, write = "#!lua flags=no-writes\nreturn 1", "return 1"
    client.execute("CLIENT PAUSE 1000 WRITE")

    other.send_raw(encode_request((b"EVAL", read.encode(), b"0")))
    other.send_raw(encode_request((b"SCRIPT", b"LOAD", read.encode())))
    other.send_raw(encode_request((b"EVAL", write.encode(), b"0")))
    world.run(5)

    assert [1, sha1(read.encode()).hexdigest().encode()] == other.received()
    client.send("PFCOUNT a")
    world.run(5)
    assert [] == client.received()


def test_a_pause_lets_writes_wait_or_everything(world, client, other):
    client.send("CLIENT PAUSE 1000 WRITE", "GET a", "SET a 1", "GET a")
    other.send("GET a", "SET", "MULTI", "EXEC")
    assert [OK, None] == client.received()
    assert 4 == len(other.received())

    assert OK == other.execute("CLIENT UNPAUSE")
    assert [OK, b"1"] == client.received()

    other.send("CLIENT PAUSE 1000")
    client.send("PING")
    world.run(999)
    assert [] == client.received()
    world.run(1)
    assert [Simple("PONG")] == client.received()


def test_a_monitor_is_shown_what_all_clients_send(client, other):
    assert OK == client.execute("MONITOR")

    other.send('SET a \x00"\n', "AUTH default secret")
    other.send("EVAL redis.call('GET','k') 0")
    client.send("RESET")
    other.send("PING")

    assert [
        r'"SET" "a" "\x00\"\n"', '"AUTH" "(redacted)" "(redacted)"',
        """"EVAL" "redis.call('GET','k')" "0\"""", '"GET" "k"', "RESET"
    ] == [line.text.split("] ")[-1] for line in client.received()]  # fmt: skip
