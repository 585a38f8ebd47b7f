"""A server, a replicated object and the database are backed up and recovered in the same way."""

import json
import shutil
import sqlite3
import time
from contextlib import closing
from importlib import import_module

import pytest

from leto_adapters import database
from leto_adapters.archive.folders import find_folders, format_time
from leto_adapters.processes import NodeProcess, wait_until
from leto_adapters.replicated import Machine, command, replicate_blocking
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.timeout(200)

TIMEOUT_S = 60


class Node:
    """A node that stores a list of orders. It starts alone, or joins the node `first`."""

    def __init__(self, root, name, port):
        self.name, self.port, self.address = name, port, f"127.0.0.1:{port}"
        self.directory, self.archive = root / name, root / "archive"
        self.stop = lambda: None

    def knows_leader(self):
        client = NodeProcess(self.name, (), self.port, self.directory)
        return b"\nleader:\r" not in client.execute("INFO", "raft")


class ServerNode(Node):
    def start(self, first=None):
        flags = (
            *(f"-id={self.name}", f"-raftdir={self.directory}", f"-archive={self.archive}"),
            *(f"-listen={self.address}", f"-raftbind=127.0.0.1:{self.port + 10_000}"),
            *("-writes=forward", f"-join={first.address if first else ''}"),
        )
        self.process = NodeProcess(self.name, flags, self.port, self.directory.with_suffix(".log"))
        self.process.start()
        self.stop = self.process.stop
        assert wait_until(self.process.is_ready, TIMEOUT_S), self.process.log.read_text()

    def add(self, order):
        assert isinstance(self.process.execute("RPUSH", "orders", order), int)

    def clear(self):
        assert 1 == self.process.execute("DEL", "orders")

    def orders(self):
        return [order.decode() for order in self.process.execute("LRANGE", "orders", "0", "-1")]


class Shop(Machine):
    orders: list[str]

    @command
    def add(self, order: str) -> None:
        self.orders.append(order)

    @command
    def clear(self) -> None:
        self.orders.clear()


class ObjectNode(Node):
    def start(self, first=None):
        self.shop = replicate_blocking(
            Shop(),
            name=self.name,
            directory=self.directory,
            address=self.address,
            join=first and first.address,
            archive=self.archive,
        )
        self.stop, self.add, self.clear = self.shop.close, self.shop.add, self.shop.clear

    def orders(self):
        return self.shop.read(lambda shop: list(shop.orders))


class DatabaseNode(Node):
    def start(self, first=None):
        self.stop = lambda: database.stop_node(self.directory)
        self.settings = {
            "name": self.name,
            "address": self.address,
            "peers": [first.address] if first else [],
            "archive": self.archive,
        }
        self.execute("create table if not exists orders (name)")

    def execute(self, *statement):
        with closing(database.connect(self.directory, **self.settings)) as db, db:
            return db.execute(*statement).fetchall()

    def add(self, order):
        self.execute("insert into orders values (?)", [order])

    def clear(self):
        self.execute("delete from orders")

    def orders(self):
        return [name for (name,) in self.execute("select name from orders")]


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


@pytest.mark.parametrize("kind", [ServerNode, ObjectNode, DatabaseNode])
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
