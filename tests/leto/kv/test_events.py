"""Keyspace events, as a client hears them that has subscribed to all."""

import attrs
import pytest

from leto.kv import KeyValueMachine
from leto.kv.event_classes import parse_event_classes
from leto.kv.hooks import NO_NODE_HOOKS


@pytest.mark.parametrize(
    "commands,events",
    [
        ("SET a 1 PX 3; INCR a; SET a 2 NX; GET a", "set a, expire a, incrby a, expired a"),
        ("RPUSH a 1; LPOP a; LPUSHX a 1", "rpush a, lpop a, del a"),
        ("LPUSH a 1; LMOVE a b LEFT RIGHT; BLPOP x b 0",
         "lpush a, rpush b, lpop a, del a, lpop b, del b"),
        ("SADD a 1; SINTERSTORE b a a; SINTERSTORE b a x", "sadd a, sinterstore b, del b"),
        ("MSET a 1; RENAME a b; EXPIRE b -1", "set a, rename_from a, rename_to b, del b"),
        ("EVAL redis.call('SET','a',1) 0; EVAL error() 0", "set a"),
        ("SADD a 1; SUNIONSTORE a a; RENAME a a; DEL a a", "sadd a, sunionstore a, del a"),
        ("MSET a 1 a 2; SET b 1 PXAT 1", "set a, set a"),
        ("DATABASE 2 ZADD a 1 b", "zadd a"),
        ("SET a 1; COPY a a DB 1; COPY a a DB 1; COPY a b; COPY a c DB 99", "set a, copy_to a, copy_to b"),
        ("XADD a 1-1 f v; XADD a MAXLEN 1 2-1 f v; XADD a MAXLEN 5 3-1 f v",
         "xadd a, xadd a, xtrim a, xadd a"),
        ("XGROUP CREATE a g 0 MKSTREAM; XREADGROUP GROUP g me STREAMS a >; XACK a g 1-1; XNACK a g FAIL IDS 1 1-1",
         "xgroup-create a, xgroup-createconsumer a"),
        ("HSET a f 1 g 2 h 3; HPEXPIRE a 2 FIELDS 1 f; HEXPIRE a 0 FIELDS 1 g; HGETDEL a FIELDS 1 h",
         "hset a, hexpire a, hdel a, hexpired a, hdel a, del a"),
        ("HSETEX a PX 9 FIELDS 1 f 1; HGETEX a PERSIST FIELDS 1 f; HSETEX a PX 0 FIELDS 1 f 1",
         "hset a, hexpire a, hpersist a, hset a, hdel a, del a"),
    ],
)  # fmt: skip
def test_clients_hear_what_has_happened_to_keys(commands, events):
    machine, heard = KeyValueMachine(), []
    machine.attach(
        attrs.evolve(
            NO_NODE_HOOKS, publish=lambda channel, message, _: heard.append((channel, message)) or 0
        )
    )
    told = machine.configure_keyspace_events(parse_event_classes("AE"))

    for stamp_ms, line in enumerate(commands.encode().split(b"; ")):
        told.advance_time(stamp_ms)
        told.begin(tuple(line.split()), stamp_ms)

    shown = [b" ".join((channel.partition(b"__:")[2], key)).decode() for channel, key in heard]
    assert events == ", ".join(shown)


def test_the_events_of_a_copy_are_those_of_its_destination():
    machine, channels = KeyValueMachine(), []
    machine.attach(attrs.evolve(NO_NODE_HOOKS, publish=lambda name, *_: channels.append(name) or 0))
    machine.apply((b"SET", b"a", b"1"), 0)

    machine.configure_keyspace_events("AEn").begin((b"COPY", b"a", b"a", b"DB", b"1"), 0)

    assert [b"__keyevent@1__:new", b"__keyevent@1__:copy_to"] == channels
