"""The hatchling metadata hook that supplies the links and the text of Leto's page on an index.

An index shows the README without the files around it, so relative links must lead to the
repository. Its address is `REPOSITORY_URL` in `leto_adapters.version`.
"""

import re
import runpy
from pathlib import Path

from hatchling.metadata.plugin.interface import MetadataHookInterface

_CODE_OR_RELATIVE_LINK = re.compile(
    r"```.*?```|(?P<image>!?)\[(?P<text>[^\[\]]+)\]\((?!\w+:|#)(?P<path>[^)\s]+)\)", re.DOTALL
)


def repository_url(root: Path) -> str:
    """Return the address that is set in the sources at `root`, or an empty string."""
    url = runpy.run_path(str(root / "adapters/leto_adapters/version.py"))["REPOSITORY_URL"]
    if url and not re.fullmatch(r"https?://[^\s()]+(?<!/)(?<!\.git)", url):
        raise ValueError(
            f"REPOSITORY_URL must be a web address without / or .git at its end, not {url!r}"
        )
    return url


def resolve_links(markdown: str, url: str) -> str:
    """Point relative links at the repository `url`. Without one, keep only their text."""

    def resolve(match: re.Match[str]) -> str:
        image, text, path = match.groups()
        if path is None:
            return match[0]
        if not url:
            return text
        return f"{image}[{text}]({url}/{'raw' if image else 'blob'}/HEAD/{path})"

    return _CODE_OR_RELATIVE_LINK.sub(resolve, markdown)


class LinksHook(MetadataHookInterface):
    """The hook that hatchling calls when it reads `pyproject.toml`."""

    def update(self, metadata: dict) -> None:
        """Set the fields `readme` and `urls`."""
        url = repository_url(Path(self.root))
        readme = Path(self.root, "README.md").read_text("utf-8")
        metadata["readme"] = {"content-type": "text/markdown", "text": resolve_links(readme, url)}
        links = {
            "Repository": url,
            "Documentation": f"{url}/blob/HEAD/docs/README.md",
            "Changelog": f"{url}/blob/HEAD/CHANGELOG.md",
            "Issues": f"{url}/issues",
        }
        metadata["urls"] = links if url else {}
