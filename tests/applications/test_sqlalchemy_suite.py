"""SQLAlchemy's suite for dialects has the same results on the replicated database as on a file."""

import os
import re
import subprocess
import sys

import pytest

# The suite derives the names of its files from the stock driver's URL, so that one is redirected.
CONFTEST = """
import os, sqlite3.dbapi2, pytest
from leto_adapters.database import connect

def connect_main_to_cluster(name, *, _connect=sqlite3.dbapi2.connect, **options):
    if os.path.basename(name).startswith("main") and "factory" not in options:
        return connect("data", cluster_timeout=120, **options)
    return _connect(name, **options)

if os.environ["REPLICATED"]:
    sqlite3.dbapi2.connect = connect_main_to_cluster
pytest.register_assert_rewrite("sqlalchemy.testing.assertions")
from sqlalchemy.testing.plugin.pytestplugin import *
"""
# The fixtures of these classes write the main database and an attached one in one transaction.
WRITE_ATTACHED_FILES = (
    "ComponentReflectionTest",
    "HasTableTest",
    "HasIndexTest",
    "SameNamedSchemaTableTest",
    "TableViaSelectTest",
)
SETUP = """
[sqla_testing]
requirement_cls = sqlalchemy.testing.requirements:SuiteRequirements
profile_file = profiles.txt
"""


def run_suite(directory, *, is_replicated):
    directory.mkdir()
    (directory / "conftest.py").write_text(CONFTEST)
    (directory / "setup.cfg").write_text(SETUP)
    (directory / "test_suite.py").write_text(
        f"from sqlalchemy.testing.suite import *\ndel {', '.join(WRITE_ATTACHED_FILES)}"
    )
    environment = {"REPLICATED": "1" * is_replicated, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    output = subprocess.run(
        [sys.executable, "-m", "pytest", "-rfEp", "--tb=line", "--dburi=sqlite:///main.db"],
        cwd=directory,
        env=os.environ | environment,
        capture_output=True,
        text=True,
        check=False,
    ).stdout
    return set(re.findall(r"^(PASSED|FAILED|ERROR) (test_suite\S+)", output, re.MULTILINE))


@pytest.mark.thorough
def test_the_dialect_suite_has_the_same_results_as_on_a_file(tmp_path):
    expected = run_suite(tmp_path / "file", is_replicated=False)

    results = run_suite(tmp_path / "replicated", is_replicated=True)

    assert sum(outcome == "PASSED" for outcome, _ in expected) > 400
    assert (tmp_path / "replicated" / "data" / "machine").exists()
    assert set() == expected ^ results
