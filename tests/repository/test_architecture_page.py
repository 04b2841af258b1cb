"""Check that the files, classes and functions to which the architecture page sends a reader exist."""

import ast
import re
import tomllib

import pytest

from tests.repository.sources import PACKAGES, ROOT, parse_file

PAGE = ROOT / "docs" / "internals" / "architecture.md"


def read_table(heading: str) -> list[list[str]]:
    """Return the cells of each row of the first table under a heading, without its header."""
    section = PAGE.read_text("utf-8").split(f"\n## {heading}\n")[1]
    table = re.search(r"^(\|.*\n)+", section, re.MULTILINE)
    assert table is not None, heading
    return [line.strip("|").split("|") for line in table[0].splitlines()[2:]]


def list_code_spans(cell: str) -> list[str]:
    return re.findall(r"`([^`]+)`", cell)


def list_definitions(parent: ast.Module | ast.ClassDef) -> set[str]:
    """Return the names of the functions and classes, and of the methods as `Class.method`."""
    names = set()
    for node in parent.body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.add(node.name)
        if isinstance(node, ast.ClassDef):
            names.update(f"{node.name}.{member}" for member in list_definitions(node))
    return names


def test_each_file_on_the_way_of_a_reading_defines_the_names_to_open() -> None:
    rows = read_table("One reading, from a function to a query")
    assert len(rows) >= 10

    for _number, file_cell, names_cell, _description in rows:
        (path,) = list_code_spans(file_cell)
        names = set(list_code_spans(names_cell))
        assert names, path
        assert names - list_definitions(parse_file(ROOT / path)) == set(), path


def test_files_to_read_next_are_in_the_folder_of_the_first() -> None:
    paths = []
    for _subject, first_cell, next_cell in read_table("Where to start reading"):
        folder = (ROOT / list_code_spans(first_cell)[0]).parent
        paths += [folder / name for name in list_code_spans(next_cell) if name.endswith((".py", "/"))]

    assert len(paths) > 20
    assert [path for path in paths if not path.exists()] == []


@pytest.mark.parametrize("package", PACKAGES)
def test_one_contract_gives_every_part_of_a_package_a_layer(package: str) -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["tool"]["importlinter"]["contracts"]
    (contract,) = [contract for contract in contracts if contract.get("containers") == [package]]
    assert contract["exhaustive"]
