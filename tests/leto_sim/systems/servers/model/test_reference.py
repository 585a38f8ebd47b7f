"""The reference model of the server walk follows what the log has really applied."""

from random import Random
from types import SimpleNamespace

from leto.kv.machine import deny_growth
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto.resp import ErrorReply, encode_request
from leto_sim.systems.servers.model.connection import words
from leto_sim.systems.servers.model.logs import LogReplay
from leto_sim.systems.servers.model.operations import ModelOperation, Wrapping
from leto_sim.systems.servers.model.reference import ReferenceModel

READS = (words("GET a"), words("GET b"))


def log_entry(index, operation, *, disk_is_full=False):
    [request] = operation.requests(Random(1))
    if disk_is_full:
        request = deny_growth(request, ErrorReply("MISCONF the disk is full"))
    data = b"\x01" + bytes(8) + encode_request(request)
    return Entry(EntryId(term=1, index=index), Command(data))


def test_below_level_3_a_script_that_a_full_disk_stops_keeps_its_earlier_writes():
    scripts = {b"<#1>": ("SET a <#1>", "SET b <#1>"), b"<#2>": ("DEL a", "SET a <#2>", "DEL b")}
    operations = {
        token: ModelOperation(
            token=token,
            db_index=0,
            commands=[*map(words, commands)],
            keys=(b"a", b"b"),
            wrapping=Wrapping.SCRIPT,
            writes=True,
        )
        for token, commands in scripts.items()
    }
    workload = SimpleNamespace(db_indexes=(0,), keys=(b"a", b"b"), reads=READS, expiring_keys=())
    model, log = ReferenceModel(workload, operations.get, true_clock=None), LogReplay()

    model.apply(log_entry(1, operations[b"<#1>"]), log)
    model.apply(log_entry(2, operations[b"<#2>"], disk_is_full=True), log)

    assert [None, b"<#1>"] == [log.state_machine.apply(read, 0) for read in READS]
    assert [None, b"<#1>"] == [model.states[-1].replies[0, read] for read in READS]
