"""Each release in the changelog writes a data directory with its own code, and this one opens it.

`tests/released` has stored examples of each format. These tests also cover a release that was not
meant to change any format.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from leto.resp import OK
from tests.support.real_nodes import free_ports, start
from tests.support.releases import earlier

__all__ = ["earlier"]

pytestmark = pytest.mark.thorough

CHANGELOG = (Path(__file__).parents[2] / "CHANGELOG.md").read_text()
COMMITS = dict(reversed(re.findall(r"(?m)^##+ (\d\S+) .*commit `(\w+)`", CHANGELOG)))

# Each program adds ten values, with a snapshot among them, and prints all that it then has.
OBJECT = """
import sys
from leto.raft import Config
from leto_adapters.replicated import Machine, command, replicate_blocking

class Journal(Machine):
    values: list[int]

    @command
    def add(self) -> None:
        self.values.append(len(self.values))

where = {"name": "a", "directory": "data", "address": sys.argv[1]}
with replicate_blocking(Journal(), **where, config=Config(snapshot_after_entries=8)) as journal:
    for _ in range(10):
        journal.add()
    print(*journal.read(lambda journal: list(journal.values)))
"""
OBJECT_WITH_EFFECTS = OBJECT.replace("(Machine)", "(Machine, effects=True)")
DATABASE = """
from leto.raft import Config
from leto_adapters.database import connect, stop_node

db = connect("data", isolation_level=None, config=Config(snapshot_after_entries=8))
db.execute("create table if not exists t (v)")
for _ in range(10):
    db.execute("insert into t select count(*) from t")
assert [("ok",)] == db.execute("pragma integrity_check").fetchall()
print(*(value for (value,) in db.execute("select v from t order by rowid")))
db.close()
stop_node("data")
"""


def releases_since(first):
    releases = list(COMMITS)
    return releases[releases.index(first) :]


@pytest.mark.parametrize("release", releases_since("0.1.0"))
def test_a_server_has_its_snapshot_and_its_log(release, new_node, earlier, monkeypatch):
    earlier(COMMITS[release])
    node = new_node("id1")
    start(node)
    assert OK == node.execute("SET", "in the snapshot", "1", "EX", "86400")
    assert OK == node.execute("SNAPSHOT")
    assert 1 == node.execute("INCR", "in the log")
    assert 0 == node.stop()

    monkeypatch.delenv("PYTHONPATH")
    start(node)

    assert (b"1", b"1") == node.execute("MGET", "in the snapshot", "in the log")
    assert 0 < node.execute("TTL", "in the snapshot") <= 86_400
    assert 2 == node.execute("INCR", "in the log")
    assert 0 == node.stop()


@pytest.mark.parametrize(
    "program, release",
    [
        pytest.param(program, release, id=f"{kind}-{release}")
        for kind, program, first in [
            ("object", OBJECT, "0.2.0"),
            ("effects", OBJECT_WITH_EFFECTS, "0.6.0"),
            ("database", DATABASE, "0.4.0"),
        ]
        for release in releases_since(first)
    ],
)
def test_a_program_continues_with_its_data(program, release, earlier, tmp_path, monkeypatch):
    command = [sys.executable, "-c", program, f"127.0.0.1:{free_ports(1)[0]}"]

    def run():
        return [*map(int, subprocess.check_output(command, cwd=tmp_path).split())]

    earlier(COMMITS[release])
    assert [*range(10)] == run()

    monkeypatch.delenv("PYTHONPATH")

    assert [*range(20)] == run()
