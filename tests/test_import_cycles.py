"""No module imports itself through others, not even inside a function or for type annotations."""

from __future__ import annotations

import graphlib

import grimp
import pytest


@pytest.mark.slow
def test_the_modules_have_no_import_cycle() -> None:
    graph = grimp.build_graph("kubeboot", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    graphlib.TopologicalSorter(imports).prepare()  # Its error lists the modules of a cycle.
