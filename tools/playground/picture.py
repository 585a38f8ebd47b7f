"""Take the README's screenshot, docs/images/playground.png: `python tools/playground/picture.py`.

It shows that a client can still read its value after the leader was killed.
"""

import shutil
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from playwright.sync_api import Page, sync_playwright

ROOT = Path(__file__).resolve().parents[2]
PICTURE = ROOT / "docs" / "images" / "playground.png"


def type_at(page: Page, name: str, line: str, expected_reply: str) -> None:
    """Type a command at the server `name`, and wait for the expected reply."""
    field = page.get_by_label(f"Command for {name}")
    field.fill(line)
    field.press("Enter")
    page.locator(".server", has_text=f"{name}>").get_by_text(
        expected_reply, exact=True
    ).first.wait_for()


def main() -> None:
    """Serve build/playground, play the scene in a browser, and save the screenshot."""
    handler = partial(SimpleHTTPRequestHandler, directory=ROOT / "build" / "playground")
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(viewport={"width": 1280, "height": 800}, color_scheme="light")
        page.goto(f"http://127.0.0.1:{server.server_port}/")
        page.locator("#visit").wait_for(timeout=90_000)
        page.get_by_label("Lesson 2:").click()
        old_leader = page.locator(".server[data-role=leader] h3").inner_text()
        type_at(page, old_leader, "set greeting hello", "OK")
        page.locator(".server[data-role=leader]").get_by_role("button", name="Kill").click()
        page.locator(".server[data-role=down]").wait_for()
        page.locator(".server[data-role=leader]").wait_for()
        type_at(
            page,
            page.locator(".server[data-role=leader] h3").inner_text(),
            "get greeting",
            '"hello"',
        )
        page.locator("body").click(position={"x": 5, "y": 5})
        page.screenshot(path=PICTURE)
        browser.close()
    server.shutdown()


if __name__ == "__main__":
    main()
