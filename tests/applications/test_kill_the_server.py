"""The tutorial on killing a server, followed step by step with a wheel and arq's own example."""

import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from tests.support.real_nodes import free_ports

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("applications")]

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "tutorial" / "kill-the-server.md").read_text()
FILES = dict(re.findall(r"<!-- (.*?) -->\n```\w+\n(.*?)```", PAGE, re.DOTALL))
COMMANDS = re.findall(r"^\$ (pip .*)", PAGE, re.MULTILINE)
KILLS = "1001"  # runs: in the first of all nothing dies


@pytest.fixture(scope="module")
def newcomer(tmp_path_factory):
    """Runs a command in a folder where the commands of the tutorial were typed."""
    folder = tmp_path_factory.mktemp("newcomer")
    venv.create(folder / "venv", with_pip=True)
    python = folder / "venv" / "bin" / "python"

    def run(command):
        command = re.sub(r"^(pip|pytest)", rf"{python} -m \1", command)
        return subprocess.run(
            command, shell=True, cwd=folder, capture_output=True, text=True, check=False
        )

    build = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", ROOT]
    subprocess.run([*build, "-w", folder], check=True, capture_output=True)
    (wheel,) = folder.glob("*.whl")
    for command in COMMANDS:
        done = run(command.replace("./leto[", f"{wheel}["))
        assert done.returncode == 0, done.stderr
    (folder / "mended_demo.py").write_text(FILES["mended_demo.py"])
    run.write = lambda name, text: (folder / name).write_text(text)
    return run


def test_arqs_own_example_loses_a_job_and_is_mended(newcomer):
    test = FILES["test_demo.py"]

    newcomer.write("test_demo.py", test)
    lost = newcomer("pytest test_demo.py").stdout
    newcomer.write(
        "test_demo.py", "import mended_demo\n" + test.replace("main_demo.main", "mended_demo.main")
    )
    mended = newcomer(f"pytest test_demo.py --leto-seeds {KILLS}").stdout

    shown = re.sub(r"^ +[\d.]+ +", "", FILES["said by test_demo.py"], flags=re.MULTILINE)
    assert [] == [line for line in shown.splitlines() if line not in lost]
    assert "1 passed" in mended, mended


def test_a_lock_without_a_fence_is_held_twice_and_is_mended(newcomer):
    test = FILES["test_invoices.py"]
    start = test.index("async def invoice")
    end = test.index("@world.test")

    newcomer.write("test_invoices.py", test)
    held_twice = newcomer("pytest test_invoices.py").stdout
    fenced = test[:start] + FILES["test_invoices.py, mended"] + "\n\n" + test[end:]
    newcomer.write("test_invoices.py", fenced)
    mended = newcomer(f"pytest test_invoices.py --leto-seeds {KILLS}").stdout

    assert "len([1, 2, 1, 2])" in held_twice
    assert "1 passed" in mended, mended


def test_a_box_office_sells_a_seat_too_many_and_is_mended(newcomer):
    (port,) = free_ports(1)
    shop, test = FILES["shop.py"], FILES["test_shop.py"].replace("6379", str(port))
    start, end = shop.index("def buy"), shop.index("urlpatterns")
    flags = ["--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    server = subprocess.Popen([shutil.which("redis-server"), *flags], stdout=subprocess.DEVNULL)
    try:
        newcomer.write("shop.py", shop)
        newcomer.write("test_shop.py", test)
        sold_twice = newcomer("pytest test_shop.py").stdout
        newcomer.write("shop.py", shop[:start] + FILES["shop.py, mended"] + "\n\n" + shop[end:])
        mended = newcomer(f"pytest test_shop.py --leto-seeds {KILLS}").stdout
    finally:
        server.kill()
        server.wait()

    assert "b'seat 3' == b'seat 2'" in sold_twice
    assert "1 passed" in mended, mended
