"""The repository's address reaches everything that refers to it."""

import re
import runpy
import shutil
from pathlib import Path

import pytest
from hatchling.metadata.core import ProjectMetadata
from hatchling.plugin.manager import PluginManager

from tools.release.metadata import resolve_links

ROOT = Path(__file__).parents[3]
SETTING = "adapters/leto_adapters/version.py"
URL = "https://example.org/owner/leto"


def metadata_with(url, folder):
    for name in (
        SETTING,
        "tools/release/metadata.py",
        "leto/version.py",
        "pyproject.toml",
        "README.md",
    ):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    with (folder / SETTING).open("a") as source:
        source.write(f"REPOSITORY_URL = {url!r}\n")
    return ProjectMetadata(str(folder), PluginManager()).core


def relative_links(markdown):
    return re.findall(r"\]\((?!https://|#).*", markdown)


def test_one_setting_gives_the_address_to_metadata_readme_and_crash_messages(tmp_path):
    metadata = metadata_with(URL, tmp_path)

    assert URL == metadata.urls["Repository"]
    assert [] == relative_links(metadata.readme)
    assert f"]({URL}/blob/HEAD/docs/README.md)" in metadata.readme
    assert f"]({URL}/raw/HEAD/docs/images/playground.png)" in metadata.readme
    assert (
        metadata.urls["Issues"] in runpy.run_path(str(tmp_path / SETTING))["ask_for_bug_report"]()
    )


def test_without_an_address_no_link_is_broken(tmp_path):
    metadata = metadata_with("", tmp_path)

    assert {} == metadata.urls
    assert [] == relative_links(metadata.readme)


@pytest.mark.parametrize("url", ["git@example.org:owner/leto", f"{URL}.git", f"{URL}/"])
def test_an_address_that_would_give_broken_links_is_rejected(url, tmp_path):
    with pytest.raises(ValueError, match="REPOSITORY_URL must be a web address"):
        metadata_with(url, tmp_path)


def test_code_anchors_and_absolute_links_are_not_changed():
    text = "```python\nhandlers[0](event)\n```\n[up](#top) [Raft](https://example.org/raft)"

    assert text == resolve_links(text, URL)
