"""Builds a wheel that holds Leto compiled, for the Python and the machine at hand.

mypyc compiles what `tools.native.sources` names, and Python imports that instead of the modules beside it.
Where that cannot be done the wheel is Leto as it is written, and says why; but not if
`HATCH_BUILD_HOOK_ENABLE_CUSTOM=true` asks for a compiled one.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# What is compiled is one library: its parts call each other directly. One step more of optimization
# takes gcc nearly twice the time and brings nothing that can be measured; `-Os` costs a fifth of the speed.
_SETUP: Final = """
import re
import subprocess
import sys
from pathlib import Path

from mypyc.build import mypycify
from pybind11.setup_helpers import ParallelCompile
from setuptools import setup
from setuptools.command.build_ext import build_ext

ParallelCompile().install()  # as many files at once as there are processors
libraries = mypycify(
    ["--config-file=mypy.ini", *{modules}],
    opt_level="1",
    debug_level="0",
    multi_file=True,
    group_name="leto",
)
# mypyc 2.4 fails on a slice of bytes that ends before it begins: Python has none there.
slices = Path("build", "bytes_ops.c")
text = slices.read_text("utf-8")
slices.write_text(text.replace("endn = Clamp(endn, 0, len)", "endn = Clamp(endn, startn, len)"), "utf-8")

# The code that imports a module runs once and is a fifth of all: it is not optimized.
INCLUDES = '#include "__native_leto.h"\\n#include "__native_internal_leto.h"\\n'
ONCE = re.compile(r"^(?=char CPyDef_\\w+___top_level__\\(void\\) {{|static int CPyExec_\\w+__impl\\(.*\\)$)", re.M)
for path in Path("build").glob("__native_leto_*.c"):
    text = path.read_text("utf-8")
    if text.startswith(INCLUDES):
        text = '#include "common.h"\\n' + ONCE.sub("RUNS_ONCE ", text.removeprefix(INCLUDES))
        path.write_text(text, "utf-8")
Path("build", "common.h").write_text(Path("hints.h").read_text("utf-8") + INCLUDES, "utf-8")

if sys.platform == "linux":
    flags = [
        "-Wno-all",  # gcc's warnings are of mypyc's code, and take time to find
        "-w",
        "-ffp-contract=off",  # else some processors round a product and a sum at once, and nodes would differ
        "-freorder-blocks-and-partition",  # see `hints.h`
    ]
    for library in libraries:  # they share one list of arguments
        library.extra_compile_args = [*library.extra_compile_args, *flags]
        library.extra_link_args.append("-Wl,-Bsymbolic")  # else others may replace each function


class Build(build_ext):
    def build_extensions(self):
        # gcc reads the large headers once, and not for each file. Other compilers do without that.
        library = libraries[0]
        folders = [f"-I{{folder}}" for folder in (*library.include_dirs, *self.include_dirs)]
        command = [*self.compiler.compiler_so, *folders, *library.extra_compile_args]
        header = ["-x", "c-header", "build/common.h", "-o", "build/common.h.gch"]
        subprocess.run([*command, *header], check=False, capture_output=True)
        self.parallel = True
        super().build_extensions()


setup(name="leto-raft", ext_modules=libraries, cmdclass={{"build_ext": Build}})
"""
_HINTS: Final = """
/* What runs only when something is raised lies elsewhere: the rest fits into caches better. */
struct _object;
void CPy_AddTraceback(const char *, const char *, int, struct _object *) __attribute__((cold));

#if defined(__GNUC__) && !defined(__clang__) && !defined(__TINYC__)
#define RUNS_ONCE __attribute__((optimize("O0")))
#else
#define RUNS_ONCE
#endif
"""
# `make mypy` has looked for errors, in the modules as they are written.
_MYPY: Final = """
[mypy]
ignore_errors = True
ignore_missing_imports = True
"""


def _what_is_missing() -> str:
    """Why nothing can be compiled here; empty if it can."""
    compiler = (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()[0]
    if shutil.which(compiler) is None:
        return f"there is no C compiler ({compiler})"
    headers = Path(sysconfig.get_path("include"))
    return "" if (headers / "Python.h").exists() else f"Python's headers are not in {headers}"


class NativeHook(BuildHookInterface[Any]):
    """Called by hatchling when it makes a wheel."""

    PLUGIN_NAME = "custom"

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile, and have the wheel take what came of it."""
        if version == "editable":
            return  # whoever edits a module wants to run what it says
        folder = Path(self.directory).resolve() / "native"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        rejection = _what_is_missing()
        if not rejection:
            try:
                self._compile(folder)
            except Exception as error:  # noqa: BLE001 - a plain wheel is better than none
                rejection = f"it could not be compiled: {error}"
        if rejection and os.environ.get("HATCH_BUILD_HOOK_ENABLE_CUSTOM") == "true":
            raise RuntimeError(rejection)  # somebody wants a compiled one and no other
        if rejection:
            self.app.display_warning(f"this wheel is not compiled: {rejection}")
            told = folder / "not_compiled.txt"  # `leto_adapters.version` reads it
            told.write_text(rejection, "utf-8")
            build_data["force_include"][str(told)] = f"leto/{told.name}"
            return
        for library in sorted(folder.glob("*.so")) + sorted(folder.glob("leto*/**/*.so")):
            build_data["force_include"][str(library)] = str(library.relative_to(folder))
        answers = folder / "leto" / "native_fields.py"
        build_data["force_include"][str(answers)] = "leto/native_fields.py"
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def _compile(self, folder: Path) -> None:
        sys.path.insert(0, self.root)  # a hook is read as a file of no package
        from tools.native.sources import write_sources  # noqa: PLC0415 (found only now)

        modules = write_sources(folder)
        self.app.display_info(f"compiling {len(modules)} modules; it takes some minutes")
        (folder / "mypy.ini").write_text(_MYPY, "utf-8")
        (folder / "hints.h").write_text(_HINTS, "utf-8")
        (folder / "setup.py").write_text(_SETUP.format(modules=modules), "utf-8")
        subprocess.run(
            [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"],
            cwd=folder,
            check=True,
        )
