"""`leto repair`: one directory from several damaged ones."""

import pkgutil
from importlib import import_module

import pytest

from leto.kv import KeyValueMachine
from leto.levels import OLDEST_SERVED_LEVEL
from leto.raft.entries import Entry, Noop
from leto.raft.types import EntryId
from leto.server import program
from leto.server.log.entries import decode_entry_requests
from leto.wal import snapshot_name
from leto_adapters.commands import check, repair
from leto_adapters.runtime.directory import DataDirectory
from leto_adapters.stored_files.stored_node import open_stopped_directory, read_log
from tests.support.stored_logs import THREE, append, command, damage, flip, log_files, store

SNAPSHOT = (EntryId(1, 5), b"".join(KeyValueMachine().snapshot(1 << 20)))
ENTRIES = [command(6, 1), Entry(EntryId(2, 7), THREE), *[command(n, 2) for n in (8, 9, 10)]]


def files_of(node):
    return log_files(node, [append(entry) for entry in ENTRIES], snapshot=SNAPSHOT)


@pytest.fixture
def run_repair(tmp_path):
    def run(all_files, *flags):
        paths = [tmp_path / f"old{number}" for number in range(len(all_files))]
        for path, files in zip(paths, all_files, strict=True):
            if not path.exists():
                store(path, files)
        return repair.main([*map(str, paths), f"-raftdir={tmp_path / 'new'}", "-id=a", *flags])

    return run


def entries_in(path):
    with open_stopped_directory(path) as directory:
        return list(read_log(directory).entries)


def kept_in(path):
    """The entries without the last one, which begins the epoch."""
    return entries_in(path)[:-1]


def test_three_directories_that_are_damaged_in_different_places_become_one(
    run_repair, tmp_path, capsys
):
    all_files = [damage(files_of(node), ENTRIES[node + 1]) for node in (1, 2, 3)]
    all_files[0][snapshot_name(SNAPSHOT[0])] = flip(SNAPSHOT[1], 20)

    assert 0 == run_repair(all_files)

    assert 3 == capsys.readouterr().out.count("is damaged at offset")
    assert [ENTRIES[0], Entry(ENTRIES[1].id, Noop()), *ENTRIES[2:]] == kept_in(tmp_path / "new")
    assert 1 == len(check.check_directory(tmp_path / "new")["members"])
    assert all_files[0] == {file.name: file.read_bytes() for file in (tmp_path / "old0").iterdir()}


@pytest.mark.parametrize(
    "all_files, reason, last_index",
    [
        ([files_of(1), files_of(3)], "the directory of b is missing", 10),
        ([damage(files_of(node), ENTRIES[3]) for node in (1, 2, 3)], "9 to 10 are lost", 8),
    ],
)
def test_a_possible_loss_must_be_accepted(
    run_repair, tmp_path, capsys, all_files, reason, last_index
):
    assert 1 == run_repair(all_files)
    assert reason in capsys.readouterr().err
    assert not (tmp_path / "new").exists()

    assert 0 == run_repair(all_files, "--accept-loss")
    assert reason in capsys.readouterr().out
    assert last_index == kept_in(tmp_path / "new")[-1].id.index


def test_damage_at_the_end_of_most_logs_is_reported(run_repair, capsys):
    assert 0 == run_repair([damage(files_of(node), ENTRIES[-1]) for node in (1, 2, 3)])

    assert "writes after entry 9 may be lost" in capsys.readouterr().out


def test_the_directory_of_a_running_node_is_refused(run_repair, tmp_path, capsys):
    running = DataDirectory(store(tmp_path / "old0", files_of(1)))

    assert 1 == run_repair([files_of(node) for node in (1, 2, 3)])

    running.close()
    assert "is in use by a running node" in capsys.readouterr().err


def level_and_next_session_of(path):
    machine = KeyValueMachine()
    for entry in entries_in(path):
        for request in decode_entry_requests(entry.payload.data):
            machine.apply(request, 1)
    return machine.command_level, machine.apply((b"SESSION", b"REGISTER"), 1)


@pytest.mark.parametrize("request_text", ["SET a 1", "DATABASE 3 AS shop SESSION REGISTER"])
@pytest.mark.parametrize("is_snapshot", [False, True])
def test_an_old_log_of_keys_is_raised_and_begins_an_epoch(
    run_repair, tmp_path, capsys, request_text, is_snapshot
):
    snapshot, index = (SNAPSHOT, 6) if is_snapshot else (None, 1)
    writes = [append(command(index, 1, request_text))]

    assert 0 == run_repair([log_files(node, writes, snapshot=snapshot) for node in (1, 2, 3)])

    level, session_id = level_and_next_session_of(tmp_path / "new")
    assert OLDEST_SERVED_LEVEL == level
    assert session_id > 1 << 32
    assert "warning" not in capsys.readouterr().out


def test_an_epoch_begins_although_only_entries_behind_the_damage_show_the_keys(
    run_repair, tmp_path
):
    entries = [command(1, 1, "DATABASE 0 CLOCK 0"), command(2, 1), command(3, 1)]
    logs = [log_files(node, list(map(append, entries))) for node in (1, 2, 3)]

    assert 0 == run_repair([damage(files, entries[1]) for files in logs], "--accept-loss")

    assert level_and_next_session_of(tmp_path / "new")[1] > 1 << 32


def request_names_of_programs():
    """The words that the modules of `leto.server.program` define, such as CALL and DIGEST."""
    modules = pkgutil.walk_packages(program.__path__, f"{program.__name__}.")
    values = [value for module in modules for value in vars(import_module(module.name)).values()]
    return {
        value
        for value in values
        if isinstance(value, bytes) and value.isalpha() and value.isupper()
    }


def test_no_request_of_a_program_is_taken_for_one_of_a_server(run_repair, tmp_path):
    names = sorted(request_names_of_programs())
    assert {b"CALL", b"DIGEST", b"OUTCOMES"} <= set(names)  # Redis has a DIGEST too
    entries = [command(index, 1, f"{name.decode()} 1") for index, name in enumerate(names, 1)]

    assert 0 == run_repair([log_files(node, list(map(append, entries))) for node in (1, 2, 3)])

    assert entries == entries_in(tmp_path / "new")


@pytest.mark.parametrize("request_text", ["SET", "COMPARE 1", "CALL header call"])
def test_the_log_of_a_program_gets_no_level_of_the_server(run_repair, tmp_path, request_text):
    entry = command(1, 1, request_text)  # a machine of bytes takes any one word as a command

    assert 0 == run_repair([log_files(node, [append(entry)]) for node in (1, 2, 3)])

    assert [entry] == entries_in(tmp_path / "new")
