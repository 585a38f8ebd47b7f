"""The tests of this folder again, with each kind of node, beside a thread that collects garbage."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.thorough
@pytest.mark.parametrize("nodes", ["process", "thread"])
def test_all_tests_pass_while_a_thread_collects_garbage(nodes):
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", Path(__file__).parent],
        env=os.environ | {"DATABASE_NODES": nodes},
        capture_output=True,
        text=True,
        check=False,
    )

    assert 0 == result.returncode, result.stdout
