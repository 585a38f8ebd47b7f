"""The files that a failed test leaves behind."""

import re
import zlib
from pathlib import Path
from typing import Final

FOLDER: Final = "leto-runs"
_NAME_MAX: Final = 120


def file_name(test_id: str) -> str:
    """Convert a test id into a file name that is safe and short enough for any file system."""
    name = re.sub(r"[^\w.-]+", "-", test_id).strip("-")
    if len(name) <= _NAME_MAX:
        return name
    return f"{name[:_NAME_MAX]}-{zlib.crc32(name.encode()):08x}"


def write_artifact(file: Path, text: str) -> str:
    """Write a file for a failed test. Return its path for display, or why writing failed."""
    try:
        if not file.parent.is_dir():
            file.parent.mkdir(parents=True)
            (file.parent / ".gitignore").write_text("*\n", encoding="utf-8")
        file.write_text(text, encoding="utf-8")
    except OSError as error:
        return f"(not written: {error})"
    return str(file.relative_to(Path.cwd()) if file.is_relative_to(Path.cwd()) else file)
