"""The declared types of the blocking `lock`, `lead` and `job` of both libraries."""

import pytest

from tests.support.type_checks import mypy_errors

pytestmark = [pytest.mark.extended, pytest.mark.thorough]

PROGRAM = """
from leto_adapters.client import connect_blocking
from leto_adapters.replicated import Blocking, Machine, Queue, command

class Mails(Queue[str], effects=True):
    pass

class App(Machine, effects=True):
    mails: Queue[str]

    @command
    def job(self, title: str) -> None: ...

def use_objects(app: Blocking[App], mails: Blocking[Mails]) -> None:
    app.lead("scheduler", ttl=5)  # wrong
    app.lock()  # wrong
    app.lead().is_held()  # wrong
    app.lead().wait_until_lost(timeout=1)  # wrong
    app.job("a command of the program")
    mails.job(ttl=5)  # wrong
    nested: Blocking[Queue[str]] = app.mails
    with app.lock("stock", timeout_s=0) as token, nested.job(ttl_s=5) as job:
        print(token + 1, job.item.upper())
        print(job.item + token)  # wrong

with connect_blocking("node:5379") as cluster:
    cluster.lead("scheduler", ttl=5)  # wrong
    cluster.lock("stock").is_held()  # wrong
    cluster.queue("mails", str).put("hello")
    with cluster.lead("scheduler") as token, cluster.queue("mails", str).job() as job:
        print(token + 1, job.item.upper())
        print(job.item + token)  # wrong
"""


def test_mypy_finds_the_mistakes_in_blocking_code_and_no_others(tmp_path):
    lines = enumerate(PROGRAM.splitlines(), 1)

    errors = mypy_errors(PROGRAM, tmp_path)

    assert [number for number, line in lines if line.endswith("# wrong")] == list(errors), errors
