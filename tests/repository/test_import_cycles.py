"""The modules of the store, replicated objects and the server import each other in one direction.

import-linter checks the layers between packages. This test also covers single modules, and the
imports that only annotations need.
"""

from graphlib import TopologicalSorter

import pytest


@pytest.mark.parametrize("package", ["leto.kv", "leto.replicated", "leto.server"])
def test_no_module_imports_itself_through_others(package):
    graph = pytest.importorskip("grimp").build_graph("leto", cache_dir=None)
    modules = graph.find_descendants(package) | {package}
    imports = {module: graph.find_modules_directly_imported_by(module) for module in modules}

    ordered = TopologicalSorter(imports).static_order()  # raises an error that names a cycle

    assert modules <= set(ordered)
