"""A server, a replicated object and the database are backed up and recovered in the same way."""

import json
import shutil
import sqlite3
import time
from contextlib import closing
from importlib import import_module

import pytest

from leto_adapters.archive.folders import find_folders, format_time
from leto_adapters.processes import wait_until
from tests.support.order_nodes import TIMEOUT_S, DatabaseNode, EffectsNode, ObjectNode, ServerNode
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.timeout(200)


@pytest.fixture
def nodes(kind, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    ports = free_ports(3, also=10_000)
    nodes = [kind(tmp_path, name, port) for name, port in zip("abc", ports, strict=True)]
    yield nodes
    for node in nodes:
        node.stop()


@pytest.fixture
def leto(capsys):
    def run(name, *arguments, exit_code=0):
        capsys.readouterr()
        actual = import_module(f"leto_adapters.commands.{name}").main([*map(str, arguments)])
        output = capsys.readouterr()
        assert exit_code == actual, output
        return output.out or output.err

    return run


def make_a_mistake(node, leto):
    """Take a backup between two orders, and then delete both. Return a moment just before that."""
    node.start()
    assert wait_until(lambda: any(node.archive.glob("*/*.backup")), TIMEOUT_S)
    node.add("first")
    assert "0 keys" not in leto("backup", "saved.backup", "-a", node.address)
    node.add("second")
    time.sleep(0.3)
    moment_ms = time.time_ns() // 1_000_000
    time.sleep(0.3)
    node.clear()
    [folder] = find_folders(node.archive)
    cleared_ms = time.time_ns() // 1_000_000
    assert wait_until(lambda: folder.read_record().complete_until_ms > cleared_ms, TIMEOUT_S)
    return format_time(moment_ms)


@pytest.mark.parametrize(
    "kind",
    [ServerNode, EffectsNode, DatabaseNode, pytest.param(ObjectNode, marks=pytest.mark.thorough)],
)
def test_a_backup_a_past_moment_and_a_lost_majority(kind, nodes, leto):
    a, b, c = nodes
    moment = make_a_mistake(a, leto)

    for source, orders in (
        (["saved.backup"], ["first"]),
        ([a.archive, "--before", moment], ["first", "second"]),
    ):
        a.stop()
        shutil.rmtree(a.directory)
        leto("restore", *source, "-id=a", "-raftdir", a.directory)
        a.start()
        assert orders == a.orders()
        if source == ["saved.backup"]:  # the new cluster then outranks the old one
            assert wait_until(lambda: len([*a.archive.glob("*/*.backup")]) > 1, TIMEOUT_S)
            assert "To continue with" in leto("restore", a.archive, "-id=a", "-raftdir=latest")

    b.start(first=a)
    c.start(first=a)
    c.add("third")
    a.stop()
    b.stop()
    assert wait_until(lambda: not c.knows_leader(), TIMEOUT_S)
    output = leto("recover", "-a", c.address, "--stopped=a,b", "--yes", "--json", exit_code=3)
    assert "RAFT RECOVER" in str(json.loads(output)["done"]), output
    c.add("fourth")

    assert ["first", "second", "third", "fourth"] == c.orders()
    assert {"a", "b"} == {step["node"] for step in json.loads(output)["operator_steps"]}
    assert (kind is ServerNode) == ("systemctl" in output) == ("/var/lib/leto" in output)
    if kind is not DatabaseNode:
        assert "leto restore" in leto("export", "out.db", "--from=saved.backup", exit_code=1)


@pytest.mark.parametrize("kind", [DatabaseNode])
def test_the_database_is_exported_from_any_source_while_it_runs(nodes, leto):
    def export(*arguments):
        leto("export", "out.db", "--from", *arguments)
        with closing(sqlite3.connect("out.db")) as db:
            assert [("ok",)] == db.execute("pragma integrity_check").fetchall()
            return [name for (name,) in db.execute("select name from orders")]

    moment = make_a_mistake(nodes[0], leto)
    leto("restore", "saved.backup", "-id=x", "-raftdir=from-file")
    restored = leto("restore", "archive", "--before", moment, "-id=x", "-raftdir=from-archive")
    found = leto("inspect", "archive", "--find=SECOND").splitlines()[0]

    assert "2 rows in 1 tables" in restored
    assert found.endswith("commit of version 3: 2 pages")
    assert ["first"] == export("saved.backup") == export("from-file")
    assert ["first"] == export("archive", "--before-index", found.split()[0])
    assert ["first", "second"] == export("archive", "--before", moment) == export("from-archive")
    assert [] == export("archive") == export("a")
    assert "warning" not in leto("repair", "from-archive", "-id=x", "-raftdir=repaired")
    assert "also the source" in leto("export", "saved.backup", "--from=saved.backup", exit_code=1)
    assert "--from DIR" in leto("export", "out.db", "-a", nodes[0].address, exit_code=1)
