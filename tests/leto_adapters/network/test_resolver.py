"""Nodes, clients and commands whose lookups are slow, hang or fail."""

import random
import socket
import threading
import time

import pytest

from leto.server.addresses import Address
from leto.server.wording import KEYWORD_WORDING
from leto_adapters.network.listening import CannotListen, listen_as
from leto_adapters.network.resolver import CannotResolve, Resolver
from leto_adapters.replicated import Counter, replicate_blocking
from leto_sim.hosts import HostWorld

pytestmark = pytest.mark.extended

NAME = Address("node.test", 1)


class Dns:
    """A replacement of `getaddrinfo` that answers once it is allowed to."""

    def __init__(self):
        self.may_answer, self.error_number, self.query_count = threading.Event(), None, 0

    def __call__(self, *_, **__):
        self.query_count += 1
        self.may_answer.wait()
        if self.error_number is not None:
            raise socket.gaierror(self.error_number, "failed")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 1))]


@pytest.fixture
def dns(monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", dns := Dns())
    yield dns
    dns.may_answer.set()


async def test_attempts_share_a_slow_lookup_and_later_ones_use_its_answer(dns):
    resolver = Resolver()
    for _ in range(3):
        with pytest.raises(CannotResolve, match="no name server has answered"):
            await resolver.resolve(NAME, 0)
    dns.may_answer.set()
    await resolver.resolve(NAME, None)
    assert 1 == dns.query_count

    dns.may_answer.clear()

    assert ["127.0.0.1"] == await resolver.resolve(NAME, None)


async def test_an_answer_outlives_the_name_servers_but_not_its_name(dns, monkeypatch):
    monkeypatch.setattr("leto_adapters.network.resolver._FRESH_ANSWER_WAIT_S", 60)
    resolver = Resolver()
    dns.may_answer.set()
    await resolver.resolve(NAME, None)

    dns.error_number = socket.EAI_AGAIN
    assert ["127.0.0.1"] == await resolver.resolve(NAME, None)
    dns.error_number = socket.EAI_NONAME
    with pytest.raises(CannotResolve):
        await resolver.resolve(NAME, None)


def test_a_node_that_cannot_bind_its_name_is_shown_advertise(dns):
    dns.error_number = socket.EAI_NONAME
    dns.may_answer.set()

    with pytest.raises(CannotListen, match=r"DNS .* 0\.0\.0\.0:1, .* advertise="):
        listen_as(KEYWORD_WORDING, NAME)


def count_once():
    name = socket.gethostname()
    where = {"address": "0.0.0.0:7000", "advertise": f"{name}:7000", "secret": "s"}
    join = "n1:7000,n2:7000,n3:7000"
    with replicate_blocking(
        Counter(), name=name, directory="data", join=join, patience_s=None, **where
    ) as counter:
        counter.add(1)
        with socket.create_server(("0.0.0.0", 80)):
            time.sleep(1_000)


def has_counted(name):
    with socket.socket() as probe:
        return probe.connect_ex((name, 80)) == 0


@pytest.mark.parametrize("seed", range(3))
def test_simulated_nodes_form_a_cluster_although_no_lookup_is_as_fast_as_a_dial(seed, monkeypatch):
    rng, look_up = random.Random(seed), socket.getaddrinfo

    def look_up_badly(host, *arguments, **options):
        if Address(host, 0).is_hostname:
            time.sleep(rng.choice([2.5, 5, 10]))
            if rng.random() < 0.2:
                raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return look_up(host, *arguments, **options)

    def test(world):
        for host in world.hosts:
            host.start(count_once, restarts=False)
        while not all(has_counted(host.name) for host in world.hosts):
            time.sleep(1)

    monkeypatch.setattr(socket, "getaddrinfo", look_up_badly)
    HostWorld(3, seed=seed, time_limit_s=90).run(test)
