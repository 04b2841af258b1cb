"""Check the module names in strings of the source, which no type checker follows when a module moves."""

import ast
import pkgutil
import re
from collections.abc import Iterator

import pytest

from tests.repository.sources import PACKAGES, ROOT, module_name, parse_file, python_files, relative

DOTTED_NAME = rf"(?:{'|'.join(PACKAGES)})(?:\.\w+)+(?::\w+)?"
IN_CODE = re.compile(rf"(?:\bimport |-m )({DOTTED_NAME})|\bfrom ({DOTTED_NAME}) import (\w+)")
IN_TEXT = re.compile(rf"(?<![\w./-]){DOTTED_NAME}")
CALLS_WITH_LABELS = {"getLogger", "crash_point", "create", "add"}
"""These take the name of a logger or a crash point."""
NOT_MODULES = {
    # Files.
    "edgewater.service",
    "edgewater.toml",
    "lake.json",
    # An Avro record.
    "edgewater.Row",
    # Topics and a consumer group.
    "edgewater.alarms",
    "edgewater.batches",
    "edgewater.checkpoints",
    "edgewater.shards",
    "edgewater.tables",
    # A key of Parquet metadata, and a codec's error handler.
    "edgewater.exact_dictionaries",
    "edgewater.shown",
}


def list_strings(tree: ast.AST, module: str, package: str) -> Iterator[str]:
    labels: set[ast.AST] = set()
    for node in ast.walk(tree):
        match node:
            case ast.Call(func=ast.Name(id=function) | ast.Attribute(attr=function)) if function in CALLS_WITH_LABELS:
                labels.update(node.args)
            case ast.JoinedStr(values=[ast.FormattedValue(value=ast.Name(id="__package__")), ast.Constant(str(rest))]):
                yield package + rest
            case ast.JoinedStr(values=[ast.FormattedValue(value=ast.Name(id="__name__")), ast.Constant(str(rest))]):
                yield module + rest
            case ast.Constant(str(text)) if node not in labels:
                yield text


def find_module_names(text: str) -> Iterator[str]:
    if re.fullmatch(DOTTED_NAME, text):
        yield text
    for module, source, name in IN_CODE.findall(text):
        yield module or f"{source}.{name}"

    # In prose, `lake.query()` may be a call on a variable. A name that leads through a subpackage is a module.
    for name in IN_TEXT.findall(text):
        package, subpackage, *rest = name.split(".")
        if rest and (ROOT / package / subpackage).is_dir():
            yield name


def find_unresolved_names(tree: ast.AST, module: str, package: str) -> list[str]:
    names = {name for text in list_strings(tree, module, package) for name in find_module_names(text)}
    unresolved = []
    for name in sorted(names - NOT_MODULES):
        try:
            pkgutil.resolve_name(name)
        except ImportError, AttributeError:
            unresolved.append(name)
    return unresolved


def test_every_module_name_in_a_string_resolves() -> None:
    problems: list[str] = []
    for path in python_files(*PACKAGES):
        names = find_unresolved_names(parse_file(path), module_name(path), module_name(path.parent))
        problems.extend(f"{relative(path)}: {name}" for name in names)

    assert not problems, "correct these names, or add them to NOT_MODULES:\n" + "\n".join(problems)


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ('run([python, "-m", "lake.gone"])', "lake.gone"),
        ('COMMANDS = {"a": "edgewater.errors:gone"}', "edgewater.errors:gone"),
        ('BOOT = "import sys; from edgewater.errors import gone; gone()"', "edgewater.errors.gone"),
        ('MODULE = f"{__package__}.gone"', "edge_agent.gone"),
        ('run_isolated(f"{__name__}:gone")', "edge_agent.agent:gone"),
        ('"""See `lake.tables.gone`."""', "lake.tables.gone"),
    ],
)
def test_check_finds_a_stale_name(source: str, name: str) -> None:
    assert find_unresolved_names(ast.parse(source), "edge_agent.agent", "edge_agent") == [name]
