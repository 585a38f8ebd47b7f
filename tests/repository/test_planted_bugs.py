"""Checks that the planted bugs still fit the source that they patch."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from leto_sim.search.mutants.catalog import read_catalog

TESTS = Path(__file__).parents[1]
MUTANTS = read_catalog(TESTS / "mutants")


def test_every_text_to_be_replaced_occurs_once():
    assert [] == MUTANTS.find_mismatches()


def test_every_planted_bug_is_python():
    for bug in MUTANTS.mutants:
        texts = {
            file: (MUTANTS.root / file).read_text(encoding="utf-8") for file in bug.changed_files
        }
        for change in bug.description.replacements:
            texts[change.file] = texts[change.file].replace(change.old, change.new)
        for file, text in texts.items():
            compile(text, file, "exec")


def test_ids_and_names_are_unique():
    bugs = MUTANTS.mutants

    assert len(bugs) == len({bug.description.id for bug in bugs}) == len({bug.name for bug in bugs})


def batches_without_overlap():
    """Yield source texts by file, each time with as many bugs planted as do not overlap."""
    remaining = list(MUTANTS.mutants)
    while remaining:
        texts, postponed = {}, []
        for bug in remaining:
            patched = {
                file: texts.get(file) or (MUTANTS.root / file).read_text(encoding="utf-8")
                for file in bug.changed_files
            }
            changes = bug.description.replacements
            if any(patched[change.file].count(change.old) != 1 for change in changes):
                postponed.append(bug)
                continue
            for change in changes:
                patched[change.file] = patched[change.file].replace(change.old, change.new)
            texts |= patched
        assert texts, "a planted bug does not fit the source"
        yield texts
        remaining = postponed


@pytest.mark.thorough
def test_planted_bugs_use_only_names_that_exist(tmp_path):
    """A bug with an outdated name raises an exception, instead of doing what its file says."""
    pytest.importorskip("mypy")
    outdated = re.compile(r"^.*\[(?:attr-defined|name-defined|call-arg)\]$", re.MULTILINE)
    command = [sys.executable, "-m", "mypy", "--ignore-missing-imports", *MUTANTS.packages]

    errors = []
    for texts in batches_without_overlap():
        for package in MUTANTS.packages:
            shutil.copytree(MUTANTS.root / package, tmp_path / package, dirs_exist_ok=True)
        for file, text in texts.items():
            (tmp_path / file).write_text(text, encoding="utf-8")
        report = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert "source files" in report.stdout, report.stdout + report.stderr
        errors += outdated.findall(report.stdout)

    assert [] == errors, "\n".join(errors)
