"""Patches for the C code that mypyc generates.

Each patch raises `PatchFailed` if the text that it replaces is missing. After an upgrade of mypyc
the build therefore fails, instead of silently losing a bug fix or an optimization.
"""

import re
from pathlib import Path
from typing import Final

_INCLUDES: Final = '#include "__native_leto.h"\n#include "__native_internal_leto.h"\n'
_IMPORT_TIME_FUNCTIONS: Final = (
    re.compile(r"^(?=char CPyDef_\w+___top_level__\(void\) {)", re.MULTILINE),
    re.compile(r"^(?=static int CPyExec_\w+__impl\(.*\)$)", re.MULTILINE),
)


class PatchFailed(Exception):
    """An error for generated code that lacks the text which a patch replaces."""

    def __init__(self, text: str) -> None:
        super().__init__(f"mypyc's output lacks {text!r}: update tools/native/patches.py")


def fix_bytes_slices(build: Path) -> None:
    """Make a slice of bytes that ends before it starts empty, as in Python. mypyc 2.4 fails."""
    path = build / "bytes_ops.c"
    text, faulty = path.read_text("utf-8"), "endn = Clamp(endn, 0, len)"
    if faulty not in text:
        raise PatchFailed(faulty)
    path.write_text(text.replace(faulty, "endn = Clamp(endn, startn, len)"), "utf-8")


def shorten_compile_time(build: Path) -> None:
    """Give all modules one header to precompile, and do not optimize their import-time code.

    That code runs once, and is a fifth of all code. The header, `common.h`, starts with `hints.h`.
    """
    texts = {path: path.read_text("utf-8") for path in build.glob("__native_leto_*.c")}
    modules = {path: text for path, text in texts.items() if text.startswith(_INCLUDES)}
    if not modules:
        raise PatchFailed(_INCLUDES)
    for path, text in modules.items():
        body = text.removeprefix(_INCLUDES)
        for function_start in _IMPORT_TIME_FUNCTIONS:
            body, count = function_start.subn("RUNS_ONCE ", body)
            if not count:
                raise PatchFailed(function_start.pattern)
        path.write_text(f'#include "common.h"\n{body}', "utf-8")
    hints = Path(__file__).with_name("hints.h").read_text("utf-8")
    (build / "common.h").write_text(hints + _INCLUDES, "utf-8")
