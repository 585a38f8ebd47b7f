"""What `leto` says about a replicated object has none of the server's terms."""

import re

import pytest

from leto_adapters.commands import backup, remove, status, upgrade
from leto_adapters.replicated import Counter, replicate_blocking
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended


def test_no_command_speaks_of_slots_or_keys(tmp_path, capsys):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    learner = {"name": "b", "directory": tmp_path / "b", "address": second, "role": "learner"}

    with replicate_blocking(Counter(), name="a", directory=tmp_path / "a", address=first):
        with replicate_blocking(Counter(), **learner, join=first) as counter:
            counter.add()
            status.main(["--address", first])
            backup.main(["--address", first, str(tmp_path / "backup")])
            upgrade.main(["--address", first])
        remove.main(["--address", first, "b"])

    output = capsys.readouterr().out.replace(str(tmp_path), "")
    assert re.search("(?s)leader.*verified.*are enabled.*Remove it from join=", output)
    assert not re.search("(?i)slot|key", output)
