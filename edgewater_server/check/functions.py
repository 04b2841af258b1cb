"""Load the function files of a project as its agent would, and find the clashes between them."""

from __future__ import annotations

import ast
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from edge_agent.cli.functions import load_declarations
from edge_agent.functions.admission import FUNCTIONS_MAX
from edge_agent.functions.api import FunctionDeclaration
from edge_agent.functions.cycle_check import describe_cycle
from edge_agent.functions.topic_filter import check_filter
from edgewater.errors import RejectError
from edgewater_server.stack.file_detection import parse_source

from .findings import Findings

__all__ = ["check_functions"]


def check_functions(files: Sequence[Path], config: Mapping[str, Any]) -> Findings:
    """Check `files` in order. `config` has the values of `[agent] function_config`."""
    findings = Findings()
    declarations: dict[str, FunctionDeclaration] = {}
    locations: dict[str, str] = {}
    for file in files:
        with findings.recording_error(str(file)):
            for name, declaration in load_declarations(file, config).functions.items():
                location = _locate_function(file, name)
                try:
                    _check_admission(name, declaration, declarations, locations)
                except RejectError as error:
                    findings.errors.append(f"{location}: {error}")
                else:
                    declarations[name] = declaration
                    locations[name] = location

    findings.loaded["functions"] = list(declarations)
    return findings


def _check_admission(
    name: str, declaration: FunctionDeclaration, others: dict[str, FunctionDeclaration], locations: Mapping[str, str]
) -> None:
    """Raise RejectError if an agent that runs `others` would not run this function (see `functions/admission.py`)."""
    if name in others:
        raise RejectError(f"{locations[name]} has a function {name} too; rename one of them")
    if len(others) >= FUNCTIONS_MAX:
        raise RejectError(f"function {name} would not run: the limit is {FUNCTIONS_MAX} per agent; start another agent")
    if cycle := describe_cycle(others | {name: declaration}):
        raise RejectError(cycle)
    if declaration.topic:
        check_filter(declaration.topic)


def _locate_function(file: Path, name: str) -> str:
    for node in ast.walk(parse_source(file)):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)) and node.name == name:
            return f"{file}:{node.lineno}"
    return str(file)
