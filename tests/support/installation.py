"""The README's installation: a checkout, and an environment with only the extra `sim`."""

import shutil
import subprocess
import sys
import sysconfig
import venv
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]


def copy_checkout(target):
    """Copy the files at the top of the checkout to `target`, and link its folders there."""
    for path in ROOT.iterdir():
        if path.is_file() and path.name != ".git":
            shutil.copy(path, target)
    for name in ("adapters", "docs", "examples", "leto", "sim", "tests"):
        if (ROOT / name).exists():  # `make dist` tests without the sources
            (target / name).symlink_to(ROOT / name)


def install(target, extra):
    """Create a virtual environment with a wheel of Leto, and with the dependencies of `extra`.

    The dependencies are copied from this environment, so they are pinned and need no network.
    """
    venv.create(target, symlinks=True)
    for name in sorted(_dependencies("leto-raft", extra)):
        _copy_distribution(name, target)
    pip = [sys.executable, "-m", "pip", "--quiet"]
    build = [*pip, "wheel", "--no-deps", "--no-build-isolation", "-w", target, ROOT]
    subprocess.run(build, check=True, capture_output=True)
    (wheel,) = target.glob("*-py3-none-*.whl")
    offline = ["install", "--no-index", "--no-compile", f"{wheel}[{extra}]"]
    subprocess.run([*pip, "--python", target / "bin" / "python", *offline], check=True)


def _dependencies(name, extra=""):
    found = set()
    for required in map(Requirement, metadata.requires(name) or ()):
        if required.marker is None or required.marker.evaluate({"extra": extra}):
            found |= {required.name, *_dependencies(required.name)}
    return found


def _copy_distribution(name, target):
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": target}))
    distribution = metadata.distribution(name)
    for top in {file.parts[0] for file in distribution.files} - {"..", "__pycache__"}:
        source = distribution.locate_file(top)
        if source.is_dir():
            shutil.copytree(source, packages / top, dirs_exist_ok=True)
        else:
            shutil.copy2(source, packages)
    for entry in distribution.entry_points.select(group="console_scripts"):
        script = target / "bin" / entry.name
        call = f"import {entry.module} as module\nraise SystemExit(module.{entry.attr}())"
        script.write_text(f"#!/usr/bin/env python\n{call}\n")
        script.chmod(0o755)
