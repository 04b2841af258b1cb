"""The wheel's copies of the server's modules differ from the source only in their docstrings."""

import ast

import hatch_build
from tests.support.processes import ROOT


def dump_without_docstrings(source):
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.FunctionDef | ast.AsyncFunctionDef) and ast.get_docstring(node):
            del node.body[0]
    return ast.dump(tree, include_attributes=True)


def test_stripped_modules_have_the_same_code_on_the_same_lines():
    saved = 0
    for path in (ROOT / hatch_build.PACKAGE_WITHOUT_API / "controller").glob("*.py"):
        source = path.read_text("utf-8")
        stripped = hatch_build.strip_docstrings(source, of_functions=True)
        assert dump_without_docstrings(stripped) == dump_without_docstrings(source), path
        saved += len(source) - len(stripped)
    assert saved > 10_000
