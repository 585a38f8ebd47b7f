"""Pin the version and hashes of every dependency: `make constraints`.

This reads `pyproject.toml` and writes `demo.txt` (what Leto needs to be built and to serve),
`run.txt` (for all of its commands), `test.txt` (for `make test`), `bench.txt` (for all other tests,
and benchmarks), `check.txt` and `docs.txt` next to this file. Each file includes the previous one.
They name no package index, so they work with any mirror.

Requirements keep their extras. Debian's pip treats a name without extras as a different
requirement, and rejects it as soon as a newer version is published.
"""

import os
import re
import subprocess
import tempfile
import venv
from pathlib import Path

PIP_TOOLS = "pip-tools==7.7.0"
HERE = Path(__file__).resolve().parent
WITH_EXTRAS = re.compile(r"^([\w.-]+)\[[^\]]*\]==", re.MULTILINE)
TEMPORARY_PATH = re.compile(r"^ +# +(via )?-c .*\n", re.MULTILINE)  # differs in each run
STAGES: dict[str, tuple[str, ...]] = {
    "demo": ("uvloop",),  # without cryptography, which has no wheel for Intel Macs
    "run": ("uvloop", "certs", "database"),  # the container image runs every command
    "test": ("uvloop", "sim", "test"),
    "bench": ("uvloop", "sim", "test", "test-all", "bench"),
    "check": ("uvloop", "sim", "test", "test-all", "bench", "check"),
    "docs": ("uvloop", "sim", "test", "test-all", "bench", "check", "docs"),
}


def main() -> None:
    """Write the constraint files."""
    with tempfile.TemporaryDirectory() as temporary_directory:
        venv.create(temporary_directory, with_pip=True)
        python = Path(temporary_directory) / "bin" / "python"
        _run(str(python), "-m", "pip", "install", "--quiet", PIP_TOOLS)
        previous: Path | None = None
        for stage, extras in STAGES.items():
            output = _compile(python, stage, extras, previous)
            previous = Path(temporary_directory) / output.name
            previous.write_text(
                WITH_EXTRAS.sub(r"\1==", output.read_text())
            )  # pip does not allow extras in constraints


def _compile(python: Path, stage: str, extras: tuple[str, ...], previous: Path | None) -> Path:
    """Resolve one stage with pip-compile, keeping the versions of the previous stage."""
    output = HERE / f"{stage}.txt"
    constraint_flags = () if previous is None else (f"--constraint={previous}",)
    _run(
        str(python),
        *(
            "-m",
            "piptools",
            "compile",
            "--quiet",
            "--upgrade",
            "--generate-hashes",
            "--no-strip-extras",
        ),
        *(
            "--allow-unsafe",
            "--no-emit-index-url",
            "--no-emit-find-links",
            "--no-emit-trusted-host",
        ),
        *("--no-emit-options", "--build-deps-for=editable"),
        *(f"--extra={extra}" for extra in extras),
        *constraint_flags,
        *("--output-file", str(output.relative_to(HERE.parents[1])), "pyproject.toml"),
    )
    output.write_text(TEMPORARY_PATH.sub("", output.read_text()))
    return output


def _run(*command: str) -> None:
    environment = os.environ | {"CUSTOM_COMPILE_COMMAND": "make constraints"}
    subprocess.run(command, check=True, cwd=HERE.parents[1], env=environment)


if __name__ == "__main__":
    main()
