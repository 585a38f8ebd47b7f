"""No entry of the log can end a node, whatever a client of any release could have sent."""

import re

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from leto.control_commands import DATABASE
from leto.kv import COMMANDS, TRANSACTION, KeyValueMachine, encode_transaction
from leto.kv.event_classes import parse_event_classes
from leto.kv.requests.envelope import AS_USER, DENY_GROWTH, FORWARDED, unwrap_envelope
from leto.kv.script_effects import ScriptEffects, has_script
from leto.resp import RESP3, encode_reply
from leto.steps import run_steps, run_to_end

pytestmark = pytest.mark.smoke

SYNTAX = " ".join(
    f"{one.name.upper()} {one.syntax}"
    for command in COMMANDS
    for one in (command, *command.subcommands.values())
)
NAMES = [command.name.encode() for command in COMMANDS]
OPTIONS = sorted({word.encode() for word in re.findall(r"[A-Z]+", SYNTAX)})
WORDS = st.sampled_from(
    [b"a", b"b", b"c", b"0", b"1", b"2", b"-1", b"1.5", b"(1", b"+", b"-", b"$", b">", b"*", b"",
     b"x" * 100, b"\xff", b"3", *OPTIONS]
)  # fmt: skip
PLAIN = st.tuples(st.sampled_from(NAMES), st.lists(WORDS, max_size=7).map(tuple)).map(
    lambda pair: (pair[0], *pair[1])
)


def nested(inner):
    """A client's ways to have a command done by another one; and those of nodes."""
    return st.one_of(
        inner.map(lambda request: (FORWARDED, b"1.a.1", *request)),
        inner.map(lambda request: (b"SESSION", b"PERFORM", b"1", b"1", b"1", *request)),
        inner.map(lambda request: (b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *request)),
        inner.map(lambda request: (b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0", *request)),
    )


REQUESTS = st.recursive(PLAIN, nested, max_leaves=3)
PLACES = st.sampled_from(
    [
        (),
        (DATABASE, b"3"),
        (DATABASE, b"0", AS_USER, b"bob"),
        (DATABASE, b"0", DENY_GROWTH, b"no"),
    ]
)


def new_machine():
    machine = KeyValueMachine()
    machine.apply((DATABASE, b"0", b"USERS", b"SETUSER", b"bob", b"on", b"~a", b"+@all"), 1)
    machine.apply((b"SESSION", b"REGISTER"), 1)
    return machine


@settings(max_examples=2 * settings().max_examples)
@given(st.lists(st.tuples(PLACES, REQUESTS), min_size=5, max_size=40), st.sampled_from(["", "AKE"]))
@example([((), (FORWARDED, b"1.a.1", FORWARDED, b"1.a.2", b"SUBSCRIBE", b"a"))], "")
@example(
    [((), (b"SESSION", b"PERFORM", b"1", b"1", b"1", FORWARDED, b"1.a.2", b"SUBSCRIBE", b"a"))], ""
)
@example([((), (b"LMOVE", b"a", b"b", b"", b"")), ((), (b"LMPOP", b"x", b"a", b"LEFT"))], "AKE")
@example([((), (b"ZMPOP", b"9", b"a", b"MIN"))], "AKE")
def test_apply_never_raises(requests, events):
    machine = new_machine()
    told = machine.configure_keyspace_events(parse_event_classes(events)) or machine

    for stamp_ms, (place, request) in enumerate(requests, 2):
        assert encode_reply(run_to_end(told.begin((*place, *request), stamp_ms)), RESP3)
    words = encode_transaction({}, [(*place, *request) for place, request in requests])
    machine.apply((DATABASE, b"0", TRANSACTION, *words), 1_000)


@given(st.lists(st.tuples(PLACES, REQUESTS), min_size=5, max_size=40), st.booleans())
def test_what_scripts_did_is_the_same_wherever_it_is_applied(requests, is_transaction):
    leader = new_machine()
    leader.apply((DATABASE, b"0", b"LEVEL", b"3"), 1)
    logged = [(*place, *unwrap_envelope(request)) for place, request in requests]
    if is_transaction:
        logged.append((DATABASE, b"0", TRANSACTION, *encode_transaction({}, logged)))
    outcomes = ScriptEffects(leader, 1_000, 1 << 20)

    decided = run_steps(outcomes.rewrite_requests(logged))
    predicted_digest = outcomes.digest()  # a fork is valid only until its machine changes

    assert not any(map(has_script, decided))
    for request in decided:
        leader.apply(request, 1_000)
    assert predicted_digest == leader.digest()
