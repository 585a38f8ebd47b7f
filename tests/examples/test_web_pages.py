"""The services of the manual's page on web servers run, and end when they should."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request

import pytest

from leto.resp import encode_request
from tests.support.real_nodes import free_ports

from .test_replicated_pages import HOW_TO, ROOT, blocks

DJANGO_TEST = """
import pytest
from django.test import Client
from django_orders import State, orders


@pytest.fixture
def client():
    yield Client()
    orders().close()
    orders.cache_clear()


def test_an_order_is_paid_with_its_price(client):
    assert client.post("/orders", {"item": "tea", "price": "2.50"}).json() == {"number": 1}
    refused = client.post("/orders/1/payment", {"amount": "2.05"})
    assert (refused.status_code, refused.json()["price"]) == (409, "2.50")
    assert client.post("/orders/1/payment", {"amount": "2.50"}).json()["state"] == "paid"
    assert orders().by_number[1].state is State.PAID
"""


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "test_orders.py").write_text(DJANGO_TEST)
    shutil.copy(ROOT / "examples" / "django_orders.py", tmp_path)
    for name, code in blocks(HOW_TO / "serve-web-pages.md"):
        (tmp_path / name).write_text(code)
    return tmp_path


@pytest.fixture
def start(folder):
    started = []

    def start_one(*command, **environment):
        process = subprocess.Popen(
            [sys.executable, *command], cwd=folder, env=os.environ | environment
        )
        started.append(process)
        return process

    yield start_one
    for process in started:
        process.kill()
        process.wait()


def ask(port, path, method="GET", timeout_s=30):
    """The answer, once the server listens."""
    give_up_at = time.monotonic() + timeout_s
    while True:
        try:
            request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)
            with urllib.request.urlopen(request, timeout=10) as answer:
                return json.load(answer)
        except OSError:
            if time.monotonic() > give_up_at:
                raise
            time.sleep(0.1)


def send(port, data):
    """Send something, and disconnect before the answer."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(data)
        time.sleep(0.5)


@pytest.mark.thorough
@pytest.mark.parametrize("test", ["test_booking.py", "test_orders.py"])
def test_the_tests_of_the_service_pass(folder, test):
    subprocess.run([sys.executable, "-m", "pytest", "-q", test], cwd=folder, check=True)


@pytest.mark.thorough
def test_a_service_on_three_hosts_ends_with_its_node_and_without_a_majority(start):
    nodes, ports = free_ports(3), free_ports(3)
    every = ",".join(f"127.0.0.1:{port}" for port in nodes)
    hosts = [
        start(
            *("-m", "uvicorn", "booking:app", "--port", str(port)),
            NODE=f"n{node}",
            DIRECTORY=f"data-{node}",
            ADDRESS=f"127.0.0.1:{node}",
            ALL=every,
        )
        for node, port in zip(nodes, ports, strict=True)
    ]
    seats = [ask(port, f"/seats/{port}?guest=ann", "PUT") for port in ports]
    assert [1, 2, 3] == seats

    send(nodes[0], encode_request([b"LEAVE", f"n{nodes[2]}".encode()]))
    hosts[2].wait(60)  # its node has ended, though the service got no request

    hosts[1].kill()
    send(ports[0], b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
    hosts[0].send_signal(signal.SIGINT)
    hosts[0].wait(60)
