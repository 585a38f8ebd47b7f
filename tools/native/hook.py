"""The hatchling build hook that adds compiled modules to Leto's wheel.

mypyc compiles the modules that `tools.native.sources` lists, for the current Python and machine.
Python imports these instead of the source files next to them. The hook runs only with
`HATCH_BUILD_HOOK_ENABLE_CUSTOM=true`, and then the build fails if it cannot compile.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def _check_toolchain() -> str | None:
    """Return why this machine cannot compile extensions, or None if it can."""
    compiler = (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()[0]
    if shutil.which(compiler) is None:
        return f"there is no C compiler ({compiler})"
    headers = Path(sysconfig.get_path("include"))
    return None if (headers / "Python.h").exists() else f"Python's headers are not in {headers}"


class NativeHook(BuildHookInterface[Any]):
    """The hook that hatchling calls before it builds a wheel."""

    PLUGIN_NAME = "custom"

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile the modules, and add the libraries to the wheel's files in `build_data`."""
        if version == "editable":
            return  # compiled modules would hide edits to their sources
        if problem := _check_toolchain():
            raise RuntimeError(f"Leto cannot be compiled: {problem}")
        folder = Path(self.directory).resolve() / "native"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        self._compile(folder)
        for library in sorted(folder.glob("*.so")) + sorted(folder.glob("leto*/**/*.so")):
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
