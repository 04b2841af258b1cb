"""The wheel's copies of the server's modules differ from the source only in their docstrings."""

import ast

import edgewater
import hatch_build
from edgewater import testing
from tests.support.processes import ROOT
from tools.reference.python_api import GROUPS


def dump_without_docstrings(source):
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.FunctionDef | ast.AsyncFunctionDef) and ast.get_docstring(node):
            del node.body[0]
    return ast.dump(tree, include_attributes=True)


def test_stripped_modules_have_the_same_code_on_the_same_lines():
    saved = 0
    for path in (ROOT / "edgewater_server" / "controller").glob("*.py"):
        source = path.read_text("utf-8")
        stripped = hatch_build.strip_docstrings(source, of_functions=True)
        assert dump_without_docstrings(stripped) == dump_without_docstrings(source), path
        saved += len(source) - len(stripped)
    assert saved > 10_000


def test_every_name_of_the_python_api_keeps_its_docstrings():
    modules = set()
    for names in GROUPS.values():
        for name in names:
            value = getattr(testing if name.startswith("testing.") else edgewater, name.removeprefix("testing."))
            modules.add(value.__module__)
    packages = (*hatch_build.SERVER_PACKAGES, *hatch_build.SHARED_PACKAGES)
    stripped = {module for module in modules if module.replace(".", "/").startswith(packages)}
    assert stripped == set(hatch_build.API_MODULES)
