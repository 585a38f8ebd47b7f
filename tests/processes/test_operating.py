"""`leto send`, `leto upgrade` and `leto remove`, which replace redis-cli for an operator."""

import pytest

from leto_adapters.commands import recover, remove, send, status, upgrade
from leto_adapters.processes import wait_until
from tests.support.real_nodes import exit_code_of


@pytest.fixture
def at_follower(cluster_of_three):
    follower = next(node for node in cluster_of_three if not node.is_leading())
    return ["--address", f"127.0.0.1:{follower.port}"]


def test_send_follows_a_redirect_and_prints_each_value(at_follower, capfd):
    assert 0 == send.main([*at_follower, "RPUSH", "list", "one", "-2"])
    assert 0 == send.main([*at_follower, "LRANGE", "list", "0", "-1"])
    assert 1 == send.main([*at_follower, "INCR", "list"])

    output = capfd.readouterr()
    assert "2\none\n-2\n" == output.out
    assert output.err.startswith("leto send: WRONGTYPE")


def test_recover_logs_in_with_the_secret_if_the_password_is_not_accepted(
    new_node, tmp_path, capsys
):
    node = new_node("id1", "-requirepass", "old", "-secret", "secret")
    node.start()
    settings = tmp_path / "settings.toml"
    flags = ["--config", str(settings), "--address", f"127.0.0.1:{node.port}", "--dry-run"]

    settings.write_text('requirepass = "new"\nsecret = "secret"')
    assert wait_until(lambda: recover.main(flags) == 0, timeout_s=60), capsys.readouterr()
    settings.write_text('requirepass = "new"')
    assert 1 == recover.main(flags)

    assert "cannot be examined: WRONGPASS" in capsys.readouterr().out


def test_upgrade_waits_for_every_node_and_remove_takes_one_out(
    cluster_of_three, at_follower, capsys
):
    victim = next(node for node in reversed(cluster_of_three) if not node.is_leading())
    assert wait_until(lambda: status.main(at_follower) == 0, timeout_s=60)
    assert 0 == upgrade.main(at_follower)
    victim.kill()
    capsys.readouterr()

    assert 1 == upgrade.main(at_follower)
    assert "nothing was changed" in capsys.readouterr().err
    assert 1 == remove.main(["nobody", *at_follower])
    assert 0 == remove.main([victim.name, *at_follower])

    victim.start()
    assert 5 == exit_code_of(victim)
