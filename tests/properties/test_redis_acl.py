"""Users, their rules and what these refuse, as redis-server 7.0 has them."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.kv import COMMANDS, command_reply
from leto.resp import ErrorReply, MapReply, Simple, encode_request
from tests.leto.server.conftest import World
from tests.support.redis_agreement import MANY_COMMANDS, Redis, as_read

RULES = """on on off nopass >p >q resetpass ~* ~a* %R~b* %W~b* %RW~c allkeys resetkeys &* &ch* &a +@all
    resetchannels allchannels +@read +@write -@string +get -get +set -set +client|id -client|id +client
    +select|0 +nosuch ~x|y %~a reset -@dangerous (+get|~z*) (~b*|+set) clearselectors #abc !abc +eval_ro"""
REQUESTS = """AUTH u p;AUTH u q;AUTH u p;AUTH q;AUTH default x;HELLO 3 AUTH u p;HELLO 3;RESET;PING;SELECT 0;ACL CAT;
    ACL WHOAMI;ACL DELUSER u;ACL DELUSER nosuch;ACL DELUSER default;ACL USERS;ACL GENPASS 0;ACL CAT x;
    ACL DRYRUN u GET a;ACL DRYRUN u SET b 1;ACL DRYRUN u PUBLISH a x;ACL DRYRUN u NOSUCH;ACL DRYRUN n GET a;
    GET a;GET b;GET z1;SET a 1;SET b 2;SET b 3 GET;MGET a b c;COPY a b;EXISTS b;INCR b;DEL c;ZUNIONSTORE a 1 b;
    PUBLISH ch1 x;PUBLISH a x;CLIENT GETNAME;DBSIZE;SORT a BY nosort;SORT a GET x;XREAD STREAMS b 0;
    OBJECT ENCODING nosuch;EVAL return(redis.call('get','b')) 0;EVAL_RO return(redis.pcall('get','a')) 0;
    CONFIG SET requirepass q"""

CHANGES = st.lists(st.sampled_from(RULES.split()), min_size=1, max_size=5)
COMMANDS_OF_CLIENTS = st.one_of(
    st.sampled_from([request.strip() for request in REQUESTS.split(";")]),
    CHANGES.map(lambda rules: f"ACL SETUSER u {' '.join(rules)}"),
    st.just("ACL SETUSER u on nopass ~a* +@all"),
)


def words_of(command):
    return [word.replace("|", " ") if word[0] == "(" else word for word in command.split()]


# The words of denials in Redis 7.0, and in Redis 7.4, as which Leto answers.
NEWER_WORDS = {
    r"[Tt]his user has|User \w+ has": "the user has",
    r"the user has no permissions to access one of the (\w+)s used as arguments": (
        r"No permissions to access a \1"
    ),
    r"The user executing the script can't run this command or subcommand": (
        "ACL failure in script: the user has no permissions to run the 'get' command"
    ),
    r"The user executing the script can't access at least one of the keys [a-z ]+ arguments": (
        "ACL failure in script: No permissions to access a key"
    ),
}


def comparable(reply):
    """Remove what differs between versions: the values of HELLO, and the words of denials."""
    if isinstance(reply, MapReply):
        return [name for name, _ in reply.pairs]
    if not isinstance(reply, ErrorReply | bytes):
        return reply
    text = reply.message if isinstance(reply, ErrorReply) else reply.decode()
    for older, newer in NEWER_WORDS.items():
        text = re.sub(older, newer, text)
    return type(reply), text


def forget_users(redis):
    for command in ["FLUSHALL", "ACL DELUSER u", "ACL SETUSER default on nopass"]:
        redis.call(*command.encode().split())
    redis.call(b"CONFIG", b"SET", b"requirepass", b"")


@pytest.fixture(autouse=True)
def without_password_afterwards(redis):
    """Other tests use this redis-server, too."""
    yield
    forget_users(redis)


@given(st.lists(st.tuples(st.booleans(), COMMANDS_OF_CLIENTS), min_size=20, max_size=30))
@MANY_COMMANDS
def test_users_are_served_and_refused_as_redis_does(redis, commands):
    forget_users(redis)
    world = World()
    machine = world.founded()
    theirs, ours = [Redis(redis.path), Redis(redis.path)], [world.client(machine) for _ in "ab"]
    for client in ours:
        client.execute("HELLO 3")

    for is_second, command in commands:
        request = [word.encode() for word in words_of(command)]
        ours[is_second].send_raw(encode_request(tuple(request)))
        world.run(5)
        if ours[is_second].is_closed:
            break
        (reply,) = ours[is_second].received()
        expected = theirs[is_second].call(*request)
        assert comparable(expected) == comparable(reply), (command, commands)

    for client in theirs:
        client.close()


def test_commands_have_the_categories_and_keys_that_redis_gives_them(redis):
    keys_told_otherwise = {"bitfield", "lcs", "set", "sort", "sort_ro"}
    names = [name for one in COMMANDS for name in (one.name, *one.subcommands)]

    def described(details):
        (_, _, _, _, _, _, categories, _, keys, _) = details
        flags = [dict(place.pairs)[b"flags"] for place in getattr(keys, "members", keys)]
        return categories, [one for one in flags if "not_key" not in str(one)]

    for name in names:
        (theirs,) = redis.call(b"COMMAND", b"INFO", name.encode())
        if theirs is None:
            continue  # it is Leto's own
        ours = as_read(command_reply((b"COMMAND", b"INFO", name.encode())))[0]
        (categories, keys), (our_categories, our_keys) = described(theirs), described(ours)
        added_in_7_2 = {Simple("@blocking")} if name == "wait" else set()
        assert {*categories.members, *added_in_7_2} == set(our_categories.members), name
        assert name in keys_told_otherwise or keys == our_keys, name
