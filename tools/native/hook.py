"""The hatchling build hook that adds compiled code to Leto's wheel.

If there is a C compiler, the hook builds the small SQLite extension of `leto_adapters.sqlite_api`.

With `HATCH_BUILD_HOOK_ENABLE_CUSTOM=true`, mypyc also compiles the modules that
`tools.native.sources` lists, for the current Python and machine. Python imports these instead of
the source files next to them. The build then fails if it cannot compile.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_EXTENSION_SOURCE = "adapters/leto_adapters/sqlite_api.c"
_EXTENSION_NAME = "sqlite-api.so"
_MYPYC_REQUIREMENTS = ["attrs", "mypy==2.5.0", "pybind11", "setuptools"]


def _uses_mypyc() -> bool:
    """Return whether the environment asks for the compiled build, in hatchling's notation."""
    names = ("HATCH_BUILD_HOOK_ENABLE_CUSTOM", "HATCH_BUILD_HOOKS_ENABLE")
    return any(os.environ.get(name) in {"1", "true"} for name in names)


def _compiler() -> str:
    return (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()[0]


def compile_sqlite_extension(source: Path, library: Path) -> bool:
    """Compile the extension, and return whether that has worked. Leto is slower without it."""
    for compiler in filter(shutil.which, ("cc", _compiler())):
        command = [compiler, "-O2", "-pthread", "-shared", "-fPIC", str(source), "-o", str(library)]
        if sys.platform == "linux":
            # SQLite loads extensions globally, so a second copy would use the first's variables.
            command.append("-Wl,-Bsymbolic")
        if subprocess.run(command, capture_output=True, check=False).returncode == 0:
            return True
    return False


def _check_toolchain() -> str | None:
    """Return why this machine cannot compile extensions, or None if it can."""
    if shutil.which(_compiler()) is None:
        return f"there is no C compiler ({_compiler()})"
    headers = Path(sysconfig.get_path("include"))
    return None if (headers / "Python.h").exists() else f"Python's headers are not in {headers}"


class NativeHook(BuildHookInterface[Any]):
    """The hook that hatchling calls before it builds a wheel."""

    PLUGIN_NAME = "custom"

    def dependencies(self) -> list[str]:
        """Return the packages that the build needs."""
        return _MYPYC_REQUIREMENTS if _uses_mypyc() else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile what can be compiled, and add it to the wheel's files in `build_data`."""
        source = Path(self.root, _EXTENSION_SOURCE)
        if version == "editable":  # compiled modules would hide edits to their sources
            compile_sqlite_extension(source, source.with_name(_EXTENSION_NAME))
            return
        self._scratch = tempfile.TemporaryDirectory()
        library = Path(self._scratch.name, _EXTENSION_NAME)
        if compile_sqlite_extension(source, library):
            build_data["force_include"][str(library)] = f"leto_adapters/{_EXTENSION_NAME}"
            build_data["pure_python"] = False
            if not _uses_mypyc():  # the extension works with any version of Python
                build_data["tag"] = f"py3-none-{re.sub('[-.]', '_', sysconfig.get_platform())}"
        if _uses_mypyc():
            self._add_compiled_modules(build_data)

    def _add_compiled_modules(self, build_data: dict[str, Any]) -> None:
        if problem := _check_toolchain():
            raise RuntimeError(f"Leto cannot be compiled: {problem}")
        folder = Path(self.directory).resolve() / "native"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        self._compile(folder)
        modules = f"*{sysconfig.get_config_var('EXT_SUFFIX')}"
        for library in sorted(folder.glob(modules)) + sorted(folder.glob(f"leto*/**/{modules}")):
            build_data["force_include"][str(library)] = str(library.relative_to(folder))
        support_module = folder / "leto" / "native_fields.py"
        build_data["force_include"][str(support_module)] = "leto/native_fields.py"
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def _compile(self, folder: Path) -> None:
        """Write the transformed sources to `folder`, and compile them there."""
        sys.path.insert(0, self.root)  # hatchling loads this file outside of any package
        from tools.native.sources import write_sources  # noqa: PLC0415 - needs the path above

        modules = write_sources(folder)
        self.app.display_info(f"compiling {len(modules)} modules; this takes a few minutes")
        build_script = Path(self.root, "tools", "native", "compile_modules.py")
        status = subprocess.call([sys.executable, build_script, *modules], cwd=folder)
        if status:
            raise RuntimeError(f"{build_script.name} has exited with code {status}")
