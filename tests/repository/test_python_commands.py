"""Check that we start `python -m` and `python -c` only with -P or -I. Otherwise they import from the current folder."""

import ast
import re

from tests.repository.sources import PACKAGES, ROOT, parse_file, project_files, python_files, relative

UNSAFE_COMMAND = re.compile(r"""python3?["',]* +["']?-[mc]\b(?! venv)""")
"""An image creates its environments while it is built, before it has any file of a user."""


def is_unsafe_command(node: ast.List | ast.Tuple) -> bool:
    words = [element.value if isinstance(element, ast.Constant) else None for element in node.elts]
    for position, word in enumerate(words):
        if word in ("-m", "-c"):
            return {"-P", "-I"}.isdisjoint(words[:position])
    return False


def test_child_processes_do_not_import_from_the_current_folder() -> None:
    files = [path for path in python_files(*PACKAGES) if re.search('"-[mc]"', path.read_text("utf-8"))]
    places = [
        f"{relative(path)}:{node.lineno}"
        for path in files
        for node in ast.walk(parse_file(path))
        if isinstance(node, ast.List | ast.Tuple) and is_unsafe_command(node)
    ]
    assert places == []


def test_images_charts_and_units_do_not_import_from_the_current_folder() -> None:
    files = [path for path in project_files() if path.is_relative_to(ROOT / "deploy")]
    assert [relative(path) for path in files if UNSAFE_COMMAND.search(path.read_text("utf-8"))] == []
