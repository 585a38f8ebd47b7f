"""The library's features work with `effects=True`, which the outermost class decides."""

from uuid import UUID, uuid4

import pytest

from leto.levels import PROGRAMS_LEVEL
from leto.server.program.replicated_machine import ReplicatedMachine
from leto_adapters.replicated import Machine, Queue, command, replicate_blocking
from tests.support.real_nodes import free_ports


class Tickets(Machine):
    issued: list[UUID]

    @command
    def issue(self) -> UUID:
        self.issued.append(uuid4())
        return self.issued[-1]


class Base(Machine, effects=True):
    mails: Queue[str]


class Site(Base):
    tickets: Tickets

    @command
    def nest(self) -> None:
        self.tickets.issue()


class Outer(Machine):
    inner: Base


def opened(machine, directory, **options):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    return replicate_blocking(machine, name="a", directory=directory, address=address, **options)


@pytest.mark.parametrize("is_shared", [False, True])
def test_feeds_locks_and_jobs_work_and_random_values_survive_a_restart(tmp_path, is_shared):
    with opened(Site(), tmp_path, shared_by_workers=is_shared) as site:
        feed = site.changes()
        ticket = site.tickets.issue()
        site.mails.put("hello")
        with site.lead("nightly") as token, site.mails.job() as job:
            assert (1, "a", "hello") == (token, site.leader("nightly"), job.item)
        with pytest.raises(TypeError, match="another one is running"):
            site.nest()
        change = next(iter(feed))

    with opened(Site(), tmp_path) as site:
        assert ("tickets.issue", ticket) == (change.name, change.result)
        assert ([ticket], 0) == (site.tickets.issued, len(site.mails))


def test_a_nested_class_does_not_switch_its_cluster():
    assert PROGRAMS_LEVEL == ReplicatedMachine(Outer()).newest_level
