"""The page with three real servers, in a browser, as a visitor uses it."""

import os
import shutil
import subprocess
import sys
import threading
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

# The browser needs half a minute to load Python and Leto.
pytestmark = pytest.mark.thorough

ROOT = Path(__file__).parents[3]
PATIENCE_MS = 180_000


class Quiet(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def address():
    if not (ROOT / "tools" / "playground" / "node_modules").exists() and not os.environ.get("CI"):
        pytest.skip("npm ci --prefix tools/playground has not been run")
    subprocess.run([sys.executable, ROOT / "tools" / "playground" / "build.py"], check=True)
    handler = partial(Quiet, directory=ROOT / "build" / "playground")
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}/"
    server.shutdown()
    server.server_close()


class Visitor:
    """Somebody at the page, who does not wait longer than necessary."""

    def __init__(self, page, address):
        self.page = page
        page.goto(address)
        expect(page.locator("#visit")).to_be_visible(timeout=PATIENCE_MS)

    def choose(self, speed):
        self.page.get_by_label(speed).check()

    def click(self, button):
        self.page.get_by_role("button", name=button).click()

    def reads(self, sentence):
        expect(self.page.locator("#story")).to_contain_text(sentence, timeout=PATIENCE_MS)

    def waits(self, seconds):
        """Let some simulated time pass."""
        now = float(self.page.locator("#clock").inner_text().split()[0])
        condition = f"parseFloat(document.getElementById('clock').textContent) >= {now + seconds}"
        self.page.wait_for_function(condition, timeout=PATIENCE_MS)

    @contextmanager
    def link(self):
        """Copy the link, and yield another visitor who has opened it."""
        earlier_url = self.page.url
        self.click("Copy link")
        self.page.wait_for_url(lambda url: url != earlier_url)
        # An open page's servers would run beside all further tests.
        with self.page.context.new_page() as page:
            yield Visitor(page, self.page.url)
            assert page.locator("#notice").is_hidden()

    def server(self, name):
        return self.page.locator(".server", has=self.page.get_by_role("heading", name=name))

    def press(self, name, button):
        self.server(name).get_by_role("button", name=button, exact=True).click()

    def type(self, name, line, answer=None):
        field = self.page.get_by_label(f"Command for {name}")
        field.fill(line)
        field.press("Enter")
        if answer is not None:
            expect(self.server(name).locator(".output div").last).to_contain_text(
                answer, timeout=PATIENCE_MS
            )

    def leader(self, *, but=None):
        """Wait for a leader, and return its name."""
        others = self.page.locator(".server[data-role=leader]")
        if but is not None:
            others = others.filter(has_not=self.page.get_by_role("heading", name=but))
        expect(others.first).to_be_visible(timeout=PATIENCE_MS)
        return others.first.locator("h3").inner_text()

    def followers(self):
        leader = self.leader()
        names = self.page.locator(".server h3").all_inner_texts()
        return [name for name in names if name != leader]

    def is_asked(self, instruction):
        expect(self.page.locator("#tasks .now")).to_contain_text(instruction, timeout=PATIENCE_MS)

    def has_done(self, tasks):
        expect(self.page.locator("#tasks li.done")).to_have_count(tasks, timeout=PATIENCE_MS)


@pytest.fixture(scope="module")
def visitor(address):
    with sync_playwright() as playwright:
        executable = shutil.which("chromium")
        browser = playwright.chromium.launch(
            executable_path=executable, args=["--disable-gpu", "--no-sandbox"]
        )
        page, errors = browser.new_context().new_page(), []
        page.on("pageerror", lambda error: errors.append(error.stack))
        visitor = Visitor(page, address)
        visitor.choose("Fast")
        yield visitor
        assert [] == errors
        browser.close()


def test_each_server_answers_and_the_value_survives_the_leader(visitor):
    leader = visitor.leader()
    visitor.type(leader, 'set greeting "<b>hello</b>"', "OK")
    for name in visitor.followers():
        visitor.type(name, "get greeting", '"<b>hello</b>"')
        visitor.type(name, "set greeting x", "(error) not leader")
    visitor.type(leader, "eval 'return 1' 0", "Scripts need Lua")
    visitor.type(leader, "help", "Type Redis commands")

    visitor.press(leader, "Kill")
    visitor.type(visitor.leader(but=leader), "get greeting", '"<b>hello</b>"')
    visitor.type(leader, "ping", "Connection refused")

    visitor.press(leader, "Start")
    visitor.type(leader, "get greeting", '"<b>hello</b>"')


def test_a_link_repeats_the_visit(visitor):
    with visitor.link() as again:
        again.type(again.leader(), "get greeting", '"<b>hello</b>"')


def begin(visitor, lesson):
    """Continue from the previous lesson if that is finished, as a visitor does."""
    next_lesson = visitor.page.get_by_role("button", name="Next lesson")
    is_next = visitor.page.locator("#lesson-title").inner_text().startswith(f"{lesson - 1}. ")
    if is_next and next_lesson.is_visible():
        next_lesson.click()
    else:
        visitor.page.get_by_label(f"Lesson {lesson}:").click()
    expect(visitor.page.locator("#lesson-title")).to_contain_text(f"{lesson}. ")
    return visitor.leader()


def repair(visitor):
    visitor.page.get_by_role("button", name="Repair the network").click()


def test_lesson_1_elect_a_leader(visitor):
    begin(visitor, 1)
    for name in ("id1", "id2", "id3"):
        visitor.press(name, "Kill")
    visitor.has_done(1)
    visitor.press("id1", "Start")
    visitor.press("id2", "Start")
    visitor.has_done(2)
    visitor.press("id3", "Start")
    visitor.has_done(3)


def test_lesson_2_lose_the_leader(visitor):
    leader = begin(visitor, 2)
    visitor.type(leader, "set greeting hello", "OK")
    visitor.has_done(1)
    visitor.press(leader, "Kill")
    visitor.has_done(2)
    with visitor.link() as again:
        again.has_done(2)
        expect(again.server(leader).locator(".output")).to_contain_text("> set greeting hello")
    visitor.type(visitor.leader(but=leader), "get greeting", '"hello"')
    visitor.press(leader, "Start")
    visitor.has_done(4)


def test_lesson_3_two_of_three_are_enough(visitor):
    leader = begin(visitor, 3)
    one, other = visitor.followers()
    visitor.press(one, "Kill")
    visitor.type(leader, "set a 1", "OK")
    visitor.has_done(1)
    visitor.press(other, "Kill")
    visitor.type(leader, "set a 2", "(error)")
    visitor.has_done(2)
    visitor.press(one, "Start")
    visitor.type(visitor.leader(), "set a 3")
    visitor.has_done(3)


def test_lesson_4_a_write_without_an_answer(visitor):
    leader = begin(visitor, 4)
    visitor.press(leader, "Cut off")
    visitor.has_done(1)
    with visitor.link() as again:  # meanwhile, the leader would step down if time passed
        again.has_done(1)
        expect(again.page.get_by_label("Paused")).to_be_checked()
        assert leader == again.leader()
        again.type(leader, "set color red", "(error) UNKNOWN")
    visitor.type(leader, "set color red", "(error) UNKNOWN")
    visitor.page.get_by_label("Fast").check()
    new_leader = visitor.leader(but=leader)
    visitor.is_asked(f"At {new_leader}, type: set size big")
    visitor.type(new_leader, "set size big", "OK")
    visitor.is_asked(f"type at {leader}: get color")
    repair(visitor)
    visitor.type(leader, "get color", "(nil)")
    visitor.has_done(4)


def test_lesson_4_offers_a_way_on_if_the_network_is_repaired_too_early(visitor):
    leader = begin(visitor, 4)
    visitor.press(leader, "Cut off")
    visitor.has_done(1)
    repair(visitor)

    visitor.type(leader, "set color red", "OK")

    visitor.is_asked("Restart the lesson")
    visitor.choose("Fast")


def test_lesson_5_counts_entries_and_not_commands(visitor):
    leader = begin(visitor, 5)
    visitor.press(visitor.followers()[0], "Kill")
    visitor.has_done(1)
    visitor.choose("Paused")
    for _ in range(8):
        visitor.type(leader, "incr n")
    visitor.choose("Fast")
    visitor.type(leader, "get n", '"8"')

    visitor.has_done(1)
    for number in range(9, 16):
        visitor.type(leader, "incr n", f"(integer) {number}")
    visitor.has_done(2)
    visitor.press(leader, "Snapshot")
    visitor.has_done(3)


def test_lesson_5_catch_up_from_a_snapshot(visitor):
    leader = begin(visitor, 5)
    away = visitor.followers()[0]
    visitor.press(away, "Kill")
    for number in range(8):
        visitor.type(leader, "incr n", f"(integer) {number + 1}")
    visitor.has_done(2)
    visitor.press(leader, "Snapshot")
    visitor.has_done(3)
    visitor.press(away, "Start")
    visitor.has_done(4)


def test_lesson_6_never_two_leaders_in_a_term(visitor):
    leader = begin(visitor, 6)
    visitor.press(leader, "Cut off")
    visitor.has_done(1)
    repair(visitor)
    visitor.has_done(2)


def test_lesson_7_let_the_simulator_find_a_bug(visitor):
    begin(visitor, 7)
    visitor.page.get_by_role("button", name="Start random faults").click()
    visitor.has_done(1)
    expect(visitor.page.locator("#violation")).to_be_hidden()
    visitor.page.get_by_role("button", name="Plant a bug").click()
    visitor.has_done(3)
    expect(visitor.page.locator("#violation")).to_contain_text("whose log is up to date")
    expect(visitor.page.locator("#notice")).to_be_hidden()


def test_a_violation_disables_the_controls_and_is_in_the_link(visitor):
    for control in ("#add", "#faults", ".server input", "[data-do=remove]"):
        expect(visitor.page.locator(control).first).to_be_disabled()

    with visitor.link() as again:
        assert again.page.locator("#violation").is_visible()
        again.has_done(3)


def test_a_link_opens_in_a_tab_that_shows_the_playground_and_a_damaged_one_ticks_no_task(visitor):
    leader = begin(visitor, 2)
    visitor.type(leader, "set greeting hello", "OK")
    visitor.has_done(1)
    earlier_url = visitor.page.url
    visitor.click("Copy link")
    visitor.page.wait_for_url(lambda url: url != earlier_url)
    link = visitor.page.url

    with visitor.page.context.new_page() as page:
        again = Visitor(page, link[:-20])
        expect(page.locator("#notice")).to_contain_text("This link is damaged")
        again.has_done(0)
        begin(again, 3)
        expect(page.locator("#notice")).to_be_hidden()

        page.goto(link)
        again.has_done(1)
        again.type(again.leader(), "get greeting", '"hello"')


def test_a_failed_download_is_named(visitor, address):
    with visitor.page.context.browser.new_context() as context:
        context.route("**/leto.zip", lambda route: route.abort())
        page = context.new_page()

        page.goto(address)

        text = page.locator("#loading-text")
        expect(text).to_contain_text("the download of leto.zip has failed", timeout=PATIENCE_MS)
        expect(text).to_contain_text("Reload the page")


def test_the_cards_show_the_time_of_the_slider(visitor):
    leader = begin(visitor, 1)
    visitor.waits(1)
    visitor.press(leader, "Kill")
    visitor.leader(but=leader)

    visitor.page.get_by_label("Look back in time").fill("0")

    expect(visitor.server(leader)).to_have_attribute("data-role", "leader")
    visitor.choose("Fast")
    expect(visitor.server(leader)).to_have_attribute("data-role", "down")


def test_a_removed_server_loses_its_card(visitor):
    begin(visitor, 1)
    removed, other = visitor.followers()

    visitor.press(removed, "Remove")

    visitor.reads(f"{removed} has left the cluster.")
    expect(visitor.server(removed)).to_have_count(0)
    visitor.press(other, "Remove")
    visitor.reads(f"{other} stays, because the others would be no majority without it.")
    with visitor.link() as again:
        expect(again.page.locator(".server")).to_have_count(2)


def test_a_server_that_cannot_be_added_says_why(visitor):
    begin(visitor, 4)  # time is paused

    visitor.click("Add a server")
    visitor.click("Add a server")

    visitor.reads("The members change one at a time")
    expect(visitor.page.locator(".server")).to_have_count(4)


def test_slow_motion_shows_the_votes(visitor):
    leader = begin(visitor, 1)
    visitor.choose("Slow motion")

    visitor.press(leader, "Kill")

    visitor.page.wait_for_function("document.querySelector('.server[data-role=candidate]')")
    visitor.reads("votes for")
    visitor.choose("Fast")


def test_reconnect_concerns_only_its_own_server(visitor):
    begin(visitor, 1)
    visitor.press("id1", "Cut off")
    visitor.press("id2", "Cut off")

    visitor.press("id1", "Reconnect")

    visitor.reads("id1 is connected again.")
    assert ["Cut off", "Reconnect", "Cut off"] == visitor.page.locator(
        ".buttons button:nth-child(2)"
    ).all_inner_texts()
    assert visitor.leader(but="id2") in {"id1", "id3"}


@pytest.mark.parametrize("lesson", [5, 6])
def test_killing_the_leader_completes_no_other_task(visitor, lesson):
    leader = begin(visitor, lesson)
    visitor.waits(1)

    visitor.press(leader, "Kill")
    new_leader = visitor.leader(but=leader)
    visitor.waits(2)

    visitor.has_done(0)
    visitor.press(leader, "Start")
    visitor.waits(5)
    visitor.press(*{5: (leader, "Kill"), 6: (new_leader, "Cut off")}[lesson])
    visitor.has_done(1)


def test_a_terminal_behaves_like_redis_cli(visitor):
    leader = begin(visitor, 1)

    visitor.type(leader, "blpop q 0", "Ctrl-C gives up")
    visitor.page.get_by_label(f"Command for {leader}").press("Control+c")
    visitor.type(leader, r'set f "a\nb"', "OK")
    visitor.type(leader, "strlen f", "(integer) 3")
    visitor.type(leader, "hello 3", '1# "server" =>')
    visitor.type(leader, "info", "# Server")

    assert visitor.server(leader).locator(".output div").last.inner_text().startswith("# Server\n")


def test_a_phone_shows_the_task_the_picture_and_a_terminal_together(visitor):
    visitor.page.set_viewport_size({"width": 390, "height": 844})

    begin(visitor, 2)

    for part in ("#tasks .now", "#diagram", ".server.selected input"):
        expect(visitor.page.locator(part)).to_be_in_viewport(ratio=1)
