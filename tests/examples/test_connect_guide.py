"""The guide to clients does what it says, when its commands are typed into Bash."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pages import DOCS
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended

GUIDE = (DOCS / "how-to/connect-to-an-object.md").read_text()


def lines_of(kind, page):
    return "".join(re.findall(rf"```{kind}\n(.*?)```", page, re.DOTALL)).splitlines()


def test_three_hosts_serve_the_programs_of_the_guide(tmp_path):
    ports = free_ports(3)
    page = re.sub(r"700([123])", lambda found: str(ports[int(found[1]) - 1]), GUIDE)
    page = page.replace("700$1", "${ports[$1]}")
    for name, code in re.findall(r"<!-- (\S+) -->\n```python\n(.*?)```", page, re.DOTALL):
        (tmp_path / name).write_text(code)
    *typed, result = lines_of("pycon", page)
    typed = [line.removeprefix(">>> ") for line in typed]
    (tmp_path / "typed").write_text("\n".join([*typed, ""]))
    *commands, last = [line[2:] for line in lines_of("console", page) if line.startswith("$ ")]
    script = [
        f"ports=(0 {' '.join(map(str, ports))}); trap 'kill -9 ${{pid[@]}} 2>/dev/null' EXIT",
        *commands,
        "python -m asyncio <typed >answers 2>&1",
        last,
        "for each in ${pid[@]}; do wait $each; echo exit $?; done",
    ]

    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    done = subprocess.run(
        ["bash", "-c", "\n".join(script)],
        cwd=tmp_path,
        env=os.environ | {"PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )

    def normalize(lines):
        """Remove the digests, which depend on Python's version, and the order of the hosts."""
        return [sorted(re.sub(r" [0-9a-f]{8} |,", " ", line).split()) for line in lines]

    shown = [line for line in lines_of("console", page) if not line.startswith("$ ")]
    assert normalize([*shown, *["exit 0"] * 3]) == normalize(done.stdout.splitlines()), done.stderr
    assert result in (tmp_path / "answers").read_text()
    assert (tmp_path / "client-secret").read_text().startswith("leto-client-")
