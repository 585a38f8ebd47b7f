import pytest

import leto.server  # noqa: F401 - it declares the commands of connections and nodes
from leto.kv import errors
from leto.kv.commands.introspection import command_reply
from leto.kv.commands.table import commands_sorted_by_name
from leto.resp import ErrorReply, SetReply, Simple

GET = (
    *(b"get", 2, SetReply((Simple("readonly"), Simple("fast"))), 1, 1, 1),
    SetReply((Simple("@read"), Simple("@string"), Simple("@fast"))),
)


def names_of(reply):
    assert isinstance(reply, tuple)
    return [detail[0] if isinstance(detail, tuple) else detail for detail in reply]


@pytest.mark.parametrize("request_", [(b"COMMAND",), (b"command", b"info")])
def test_command_describes_the_whole_table(request_):
    reply = command_reply(request_)

    assert [command.name.encode() for command in commands_sorted_by_name()] == names_of(reply)


def test_command_info_describes_those_named_and_marks_the_unknown():
    nothing, get = command_reply((b"COMMAND", b"INFO", b"nosuch", b"Get"))

    assert (None, GET) == (nothing, get[:7])


def test_command_docs_documents_those_named_and_leaves_the_unknown_out():
    reply = command_reply((b"COMMAND", b"DOCS", b"client|pause", b"nosuch"))

    ((name, doc),) = reply.pairs
    timeout, mode = dict(doc.pairs)[b"arguments"]
    assert (b"client|pause", b"timeout") == (name, dict(timeout.pairs)[b"name"])
    assert SetReply((Simple("optional"),)) == dict(mode.pairs)[b"flags"]
    assert [b"WRITE", b"ALL"] == [
        dict(part.pairs)[b"token"] for part in dict(mode.pairs)[b"arguments"]
    ]


def test_command_counts_and_lists_the_whole_table():
    names = tuple(command.name.encode() for command in commands_sorted_by_name())

    assert len(names) == command_reply((b"COMMAND", b"count"))
    listed = command_reply((b"COMMAND", b"LIST"))
    assert names == tuple(name for name in listed if b"|" not in name)
    assert b"client|list" in listed


@pytest.mark.parametrize(
    "request_,reply",
    [
        ("GETKEYS MSET a 1 b 2", (b"a", b"b")),
        ("GETKEYS ZUNIONSTORE d 2 a b", (b"d", b"a", b"b")),
        ("GETKEYS EVAL x 0 a", ()),
        ("GETKEYS XREADGROUP GROUP streams c STREAMS a b 0 0", (b"a", b"b")),
        ("GETKEYS SORT a BY store LIMIT 0 1 STORE b", (b"a", b"b")),
        ("GETKEYS XINFO STREAM a", (b"a",)),
        ("GETKEYS ZUNION 3 a b", ErrorReply("ERR Invalid arguments specified for command")),
        ("GETKEYS GET a b", ErrorReply("ERR Invalid number of arguments specified for command")),
        ("GETKEYS PING", ErrorReply("ERR The command has no key arguments")),
        ("GETKEYS NOPE", ErrorReply("ERR Invalid command specified")),
        ("LIST FILTERBY PATTERN CLIENT|*pause", (b"client|pause", b"client|unpause")),
        ("LIST FILTERBY ACLCAT hyperloglog", (b"pfadd", b"pfcount", b"pfmerge")),
        ("LIST x", errors.SYNTAX),
        ("COUNT x", errors.wrong_arity("command|count")),
        ("NOPE", errors.unknown_subcommand("command", b"NOPE")),
    ],
)
def test_command_answers_as_redis_does(request_, reply):
    assert reply == command_reply((b"COMMAND", *request_.encode().split()))
