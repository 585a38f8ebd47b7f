"""Nodes and commands with a read-only root, host names, and a certificate for each name."""

import shlex
import shutil
import sys

import pytest

from tests.support.installations import TODAY, await_health, install, make_leader, network

__all__ = ["network"]

# Each statement needs a temporary file: a journal, or more than SQLite's cache for sorting.
STATEMENTS = """
    db.execute("create table t (n integer primary key, note not null)")
    db.execute("with recursive c(n) as (values (1) union all select n + 1 from c where n < 3000)"
        " insert into t select n, printf('%2000d', n) from c")
    db.execute("update t set note = note || 'x'")
    print(len(list(query("select note from t order by note desc"))))
    db.execute("create index notes on t (note)")
"""
PROGRAMS = {
    "database": """
from leto_adapters.database import connect
with connect("/var/lib/leto/it's", isolation_level=None) as db:
    query = db.execute
""",
    "Sqlite": """
from leto_adapters.replicated import replicate_blocking
from leto_adapters.replicated.sqlite import Sqlite
import contextlib, shutil
other = contextlib.ExitStack()  # the first of the process, which is gone before the statements
other.callback(shutil.rmtree, "/var/lib/leto/b")
other.enter_context(replicate_blocking(Sqlite(), name="b", directory="/var/lib/leto/b", address="127.0.0.1:7002"))
with replicate_blocking(Sqlite(), name="a", directory="/var/lib/leto/it's", address="127.0.0.1:7001") as db:
    other.close()
    query = db.query
""",
}


@pytest.mark.root
@pytest.mark.parametrize("kind", PROGRAMS)
def test_large_statements_need_only_the_data_directory(network, kind):
    pod = network.add_machine("web", 1, is_pod=True)
    assert "Read-only" in pod.run("mktemp", exit_codes=(1,))

    output = pod.run(shlex.join([sys.executable, "-c", PROGRAMS[kind] + STATEMENTS]))

    assert "3000" in output.split()
    assert [] == list(pod.path("/var/lib/leto").rglob("temporary-*"))


@pytest.mark.root
def test_a_database_that_cannot_bind_its_name_is_shown_its_own_option(network):
    pod = network.add_machine("web", 1, is_pod=True)
    leto = shlex.join([sys.executable, "-m", "leto_adapters.command_line"])
    address = f"{pod.host}:7001"

    output = pod.run(
        f"env LETO_SECRET=s {leto} database /var/lib/leto --address {address} --peers {address}",
        exit_codes=(1,),
    )

    assert "put the name into --advertise" in output


@pytest.fixture
def pods(network):
    pods = [network.add_machine(f"leto{number}", number, is_pod=True) for number in (1, 2)]
    install(pods, TODAY, join=pods)
    await_health(pods[0], 2)
    return pods


@pytest.mark.thorough
def test_no_command_recommends_a_recovery_because_of_a_certificate(pods):
    first, leader = pods
    make_leader(leader)
    for name in ("/etc/leto/node.crt", "/etc/leto/node.key"):
        shutil.copy(first.path(name), leader.path(name))
    leader.reload()
    first.run("sh -c 'while leto status; do sleep 1; done'")

    for command in ("status", "upgrade", "remove leto1", "recover --dry-run"):
        output = first.run(f"leto {command}", exit_codes=(1,))

        assert "certificate" in output
        assert "recover" not in output.lower()


@pytest.mark.thorough
def test_commands_say_first_that_a_name_does_not_resolve(pods, network):
    first, lost = pods
    lost.lose_data_disk()
    (network.records / lost.host).unlink()
    first.run("sh -c 'until leto send INFO health | grep resolve; do sleep 3; done'")

    for command in ("status", "upgrade", "remove leto2", "recover --dry-run"):
        output = first.run(f"leto {command}", exit_codes=(1, 3))

        assert output.index("not resolve") < output.index("recover")
        assert "gone for good" in output


@pytest.mark.thorough
def test_no_command_recommends_a_recovery_if_the_leaders_name_leads_elsewhere(pods, network):
    first, leader = pods
    make_leader(leader)
    (network.records / leader.host).write_text(network.add_machine("other", 9).host)
    first.run("sh -c 'while leto status; do sleep 4; done'")

    for command in ("status", "upgrade", "remove leto1", "recover --dry-run"):
        output = first.run(f"leto {command}", exit_codes=(1,))

        assert "DNS may be outdated" in output
        assert "recover" not in output.lower()


@pytest.mark.thorough
@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")
def test_an_import_spools_to_the_data_directory(pods):
    pod = pods[0]
    pod.spawn("redis-server --repl-diskless-sync-delay 0 --save ''", "redis.log")
    pod.run("sh -c 'until redis-cli XADD events 1-1 a b; do sleep 1; done'")

    pod.spawn(
        "leto import --follow redis://127.0.0.1",
        "import.log",
        LETO_CONFIG="/etc/leto/settings.toml",
    )

    pod.run("sh -c 'until leto send XLEN events | grep ^1$; do sleep 1; done'")
