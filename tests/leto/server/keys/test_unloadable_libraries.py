"""A library that one node cannot load harms neither that node nor its data."""

import pytest

from leto.kv.lua import Sandbox
from leto.resp import OK, ErrorReply
from leto.server import WriteMode
from tests.leto.server.keys.test_reading_scripts import LIBRARY, ask

pytestmark = pytest.mark.plain

MASKS = b"""#!lua name=masks
local ones = ('%x'):format(255):match('f+'):upper()
redis.register_function('mask', function(keys) return redis.call('SET', keys[1], ones) end)"""
FAULTS = {
    "attempt to index": b"0",
    "unexpected symbol": b"?",
    "too many steps": b"(function() while true do end end)()",
}


@pytest.mark.parametrize("reason", FAULTS)
def test_the_library_stays_stored_and_the_node_logs_the_reason_once(world, monkeypatch, reason):
    leader, odd, _ = world.cluster(writes=WriteMode.FORWARD)
    client, compile_source = world.client(odd), Sandbox.compile

    def compile_as_another_processor(self, source, name, *, is_limited):
        if self is odd.node.status.store.sandbox:
            source = source.replace(b"255", FAULTS[reason])
        return compile_source(self, source, name, is_limited=is_limited)

    monkeypatch.setattr(Sandbox, "compile", compile_as_another_processor)
    assert b"masks" == ask(client, b"FUNCTION", b"LOAD", MASKS)
    assert b"library" == ask(client, b"FUNCTION", b"LOAD", LIBRARY)

    assert b"number_of_libraries:2" in client.execute("INFO")
    assert OK == client.execute("FCALL mask 1 key")  # the leader runs it
    assert b"FF" == client.execute("FCALL_RO read 1 key")

    world.client(leader).execute(f"RAFT TRANSFER {odd.name}")
    assert ErrorReply("ERR Function not found") == client.execute("FCALL mask 1 key")
    assert MASKS in client.execute("FUNCTION LIST LIBRARYNAME masks WITHCODE")[0]
    assert "Equal: 3 of 3 nodes" == client.execute("RAFT COMPARE").text
    assert OK == client.execute("FUNCTION DELETE masks")

    (fields,) = odd.messages("a library cannot be loaded on this node")
    assert "masks" == fields["library"]
    assert reason in fields["reason"]
