"""What a node tells browsers, monitors and load balancers, with `-http`."""

import contextlib
import json
import re
import socket
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from leto_adapters.http.server import CONNECTIONS_MAX
from leto_adapters.processes import wait_until
from leto_adapters.version import running_version
from tests.support.real_nodes import free_ports, start

MONITORING = Path(__file__).parents[2] / "examples" / "monitoring"
NAME = "<b>id1"


@pytest.fixture(scope="module")
def address(new_node):
    [port] = free_ports(1)
    start(new_node(NAME, "-http", f"127.0.0.1:{port}"))
    return f"http://127.0.0.1:{port}"


def get(address):
    """The status and the text of an answer."""
    try:
        with urllib.request.urlopen(address, timeout=10) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.code, refusal.read().decode()


def answers(address):
    try:
        return (200, "ok\n") == get(address)
    except urllib.error.URLError:
        return False


def test_a_node_that_serves_is_healthy_and_ready(address):
    assert (200, "ok\n") == get(f"{address}/healthz")
    assert (200, "ok\n") == get(f"{address}/readyz")
    assert 404 == get(f"{address}/passwords")[0]


def test_requests_that_have_ended_leave_their_places(address):
    for _ in range(2 * CONNECTIONS_MAX):
        assert (200, "ok\n") == get(f"{address}/healthz")


def test_silent_connections_do_not_keep_a_health_check_out(address):
    port = int(address.rpartition(":")[2])
    with contextlib.ExitStack() as stack:
        silent = [
            stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=30))
            for _ in range(2 * CONNECTIONS_MAX)
        ]

        assert (200, "ok\n") == get(f"{address}/healthz")
        assert b"" == silent[0].recv(1)


def test_a_node_says_what_it_runs_wherever_it_is_asked(address):
    version = running_version()

    assert version == json.loads(get(f"{address}/status")[1])["version"]
    assert f'leto_build_info{{version="{version}"}} 1.0' in get(f"{address}/metrics")[1]


def test_a_node_without_a_leader_is_healthy_and_not_ready(new_node):
    [port, nobody] = free_ports(2)
    node = new_node("id2", "-http", f"127.0.0.1:{port}", "-join", f"127.0.0.1:{nobody}")
    address = f"http://127.0.0.1:{port}"

    node.start()

    assert wait_until(lambda: answers(f"{address}/healthz"), timeout_s=60)
    assert wait_until(
        lambda: "no cluster yet: it is waiting for" in get(f"{address}/readyz")[1], timeout_s=60
    )


def test_dashboard_and_alerts_ask_for_metrics_that_there_are(address):
    _, told = get(f"{address}/metrics")
    there = set(re.findall(r"^(?:# TYPE )?(\w+)[ {]", told, re.MULTILINE))

    asked = "".join(file.read_text() for file in MONITORING.iterdir())

    names = set(re.findall(r"\b(?:leto|process)_\w+", asked))
    assert set() == names - there
    assert json.loads((MONITORING / "grafana.json").read_text())["panels"]


def test_the_page_shows_the_cluster_and_names_stay_text(address, chromium):
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu"])
        page = browser.new_page()
        errors = []
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda message: errors.append(message.text))
        page.goto(address)

        expect(page.locator("#verdict")).to_have_text("healthy")
        expect(page.locator("#members li b")).to_have_text([NAME])
        expect(page.locator("#elections li b")).to_have_text([NAME])
        expect(page.locator("#elections time")).to_contain_text(" UTC")
        expect(page.locator("#requests .y-axis span")).to_have_count(3)
        browser.close()
    assert [] == errors
