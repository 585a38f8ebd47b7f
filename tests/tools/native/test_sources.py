"""What is compiled, as it is compiled, but run by Python."""

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest

import leto_sim
from benchmarks.turns import GET, ROOT, SET, Cluster
from leto.server import WriteMode
from leto_sim.levels import level_named, run_seed
from tools.native import sources as source_lists
from tools.native.sources import NotCompilable, write_sources

# In seed 42, clients send any command, and the long phases of other clients are left out.
_RUN = (
    "from leto_sim.levels import level_named, run_seed;"
    " print(run_seed(level_named('server'), 42, nodes=3, events_max=300).digest)"
)


@pytest.fixture(name="sources", scope="module")
def sources_fixture(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sources")
    return folder, write_sources(folder)


@pytest.fixture(name="folder")
def folder_fixture(sources):
    return sources[0]


@pytest.mark.plain
@pytest.mark.parametrize("command", [SET, GET], ids=["SET", "GET"])
def test_all_modules_on_the_way_of_a_command_are_compiled(sources, command):
    cluster = Cluster(WriteMode.REFUSE)
    executed = cluster.execute(cluster.leader, command, 2, cluster.leader)

    files = {code.co_filename for code in executed if f"{ROOT}/" in code.co_filename}
    assert set() == {file.removeprefix(f"{ROOT.parent}/") for file in files} - {*sources[1]}


def test_every_pattern_matches_a_module():
    listed = {pattern: list(ROOT.glob(pattern)) for pattern in source_lists._COMPILED}
    paths = [path for matches in listed.values() for path in matches]
    filters = (*source_lists._INTERPRETED, *source_lists._SUBCLASSABLE, *source_lists._REPLACED)

    assert [] == [pattern for pattern, matches in listed.items() if not matches]
    assert [] == [pattern for pattern in filters if not any(path.match(pattern) for path in paths)]


def test_a_lambda_as_a_default_fails_the_build(tmp_path, monkeypatch):
    monkeypatch.setattr(
        source_lists, "expand_classes", lambda *_, **__: "def f(key=lambda: 0): ..."
    )

    with pytest.raises(NotCompilable, match="lambda: 0"):
        write_sources(tmp_path)


def test_a_seed_leads_to_the_same_run(folder):
    expected = run_seed(level_named("server"), 42, nodes=3, events_max=300).digest

    simulator = str(Path(leto_sim.__file__).parents[1])
    run = subprocess.run(
        [sys.executable, "-c", _RUN],
        cwd=folder,  # from where `leto` is imported
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(folder), simulator])},
        capture_output=True,
        text=True,
        check=True,
    )

    assert expected == run.stdout.strip()


def test_nothing_compiled_draws_from_what_has_no_end(folder):
    """Where Python would make a generator, mypyc makes a list of all that there is."""
    endless = {
        f"{path.relative_to(folder)}:{node.lineno}"
        for path in folder.glob("leto/**/*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.GeneratorExp)
        and ast.unparse(node.generators[0].iter).partition("(")[0] in {"count", "cycle", "repeat"}
    }

    assert set() == endless
