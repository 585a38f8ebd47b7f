import pytest

from leto_adapters.importing.psync import _LengthDelimiter, _MarkerDelimiter
from leto_adapters.importing.scratch import Scratch
from leto_adapters.importing.spool import FullResyncNeeded, Spool
from leto_adapters.importing.writes import WriteTranslator

MARK = b"0123456789" * 4


@pytest.mark.parametrize("size", [1, 7, 39, 40, 41, 500])
def test_a_dump_ends_at_its_mark_or_length_however_it_is_cut(size):
    dump, stream = b"012345" * 30, b"*1\r\n$4\r\nPING\r\n"
    for end, sent in (
        (_MarkerDelimiter(MARK), dump + MARK + stream),
        (_LengthDelimiter(len(dump)), dump + stream),
    ):
        taken = rest = b""
        for at in range(0, len(sent), size):
            piece = sent[at : at + size]
            if end.is_reached:
                rest += piece
            else:
                before, rest = end.split(piece)
                taken += before

        assert (dump, stream) == (taken, rest)


def test_what_is_spooled_comes_out_in_order_and_leaves_nothing():
    spool = Spool(Scratch())
    for _ in range(3):
        spool.write(b"one")
        spool.write(b"two")
        assert 6 == spool.unread_bytes
        assert b"onetwo" == spool.read(0)
        assert b"" == spool.read(0)
    spool.write(b"old")
    spool.reset("the backlog is too small")
    spool.write(b"new")

    with pytest.raises(FullResyncNeeded):
        spool.read(0)
    assert b"new" == spool.read(0)
    spool.close()


@pytest.mark.parametrize(
    "sent,done",
    [
        ("EXPIRE k 10", "PEXPIREAT k 15000"),
        ("PEXPIRE k 10", "PEXPIREAT k 5010"),
        ("SETEX k 1 v", "SET k v PXAT 6000"),
        ("PSETEX k 1 v", "SET k v PXAT 5001"),
        ("SET k v XX EX 2", "SET k v XX PXAT 7000"),
        ("set k px PX 2", "set k px PXAT 5002"),
        ("SET k v PXAT 9", "SET k v PXAT 9"),
        ("RESTORE k 5 dump REPLACE", "RESTORE k 5005 dump REPLACE ABSTTL"),
        ("RESTORE k 5 dump ABSTTL", "RESTORE k 5 dump ABSTTL"),
        ("RESTORE k 0 dump", "RESTORE k 0 dump"),
        ("RESTORE-ASKING k 5 dump", "RESTORE k 5005 dump ABSTTL"),
        ("XADD k IDMP p 7 MAXLEN 5 1-1 f v", "XADD k MAXLEN 5 1-1 f v; XIDMPRECORD k p 7 1-1"),
        ("XADD k IDMP p 7 * f v", ""),
        ("XADD k 1-1 IDMP v", "XADD k 1-1 IDMP v"),
        ("MULTI", ""),
        ("PING", ""),
        ("INCR k", "INCR k"),
    ],
)
def test_replicated_commands_are_translated_into_writes(sent, done):
    writes = WriteTranslator()

    assert writes.translate(tuple(sent.encode().split()), 5_000) == [
        tuple(write.encode().split()) for write in done.split(";") if write
    ]
    assert [] == writes.translate((b"SELECT", b"9"), 5_000)
    assert 9 == writes.database
