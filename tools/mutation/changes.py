"""The lines of the working tree that differ from a git revision."""

import re
import subprocess
from pathlib import Path

_HUNK = re.compile(r"^@@ -\S+ \+(\d+)(?:,(\d+))? @@", re.MULTILINE)


def changed_lines(revision, paths):
    """Return the numbers of the added or changed lines of each Python file below `paths`.

    What `revision` has gained since the working tree branched off does not count.
    """
    base = _git("merge-base", "--end-of-options", revision, "HEAD").strip()
    lines = {}
    for file in _python_files("diff", "-z", "--name-only", "--diff-filter=d", base, "--", *paths):
        hunks = _HUNK.findall(_git("diff", "--no-color", "--no-ext-diff", "-U0", base, "--", file))
        lines[file] = {int(first) + n for first, count in hunks for n in range(int(count or 1))}
    for file in _python_files("ls-files", "-z", "--others", "--exclude-standard", "--", *paths):
        lines[file] = set(range(1, len(Path(file).read_bytes().splitlines()) + 1))
    return lines


def _python_files(*arguments):
    return [name for name in _git(*arguments).split("\0") if name.endswith(".py")]


def _git(*arguments):
    result = subprocess.run(["git", *arguments], capture_output=True, text=True, check=False)
    if result.returncode:
        raise SystemExit(f"git {arguments[0]}: {result.stderr.strip() or 'no common commit'}")
    return result.stdout
