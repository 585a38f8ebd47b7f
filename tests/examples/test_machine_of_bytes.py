"""The manual's program with a machine of bytes does what the page says."""

import re
import subprocess
import sys

from leto_adapters.driving.peers import free_address
from tests.support.pages import DOCS


def test_the_counter_continues_when_the_program_runs_again(tmp_path):
    page = (DOCS / "reference" / "replicated.md").read_text()
    (code,) = re.findall(r"<!-- count.py -->\n```python\n(.*?)```", page, re.DOTALL)
    (tmp_path / "count.py").write_text(code.replace("127.0.0.1:7001", free_address()))

    outputs = [
        subprocess.check_output([sys.executable, "count.py"], cwd=tmp_path, text=True)
        for _ in range(2)
    ]

    assert ["1\n", "2\n"] == outputs
