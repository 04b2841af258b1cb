"""The agent's part of `edgewater check`: its settings, the function files, and the clashes between them.

The server does not import the agent, so it calls `check_agent` in another process.
"""

from __future__ import annotations

import ast
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from edge_agent.function_sources import resolve_sources
from edge_agent.functions.api import FunctionDeclaration
from edge_agent.functions.cycle_check import describe_cycle
from edge_agent.functions.supervision.admission import FUNCTIONS_MAX
from edge_agent.functions.topic_filter import check_filter
from edge_agent.settings import AgentSettings, parse_function_config, validate_agent_settings
from edgewater.errors import EdgewaterError, RejectError
from edgewater.settings.error_collection import collect_errors
from edgewater.settings.loading import load_settings
from edgewater.text.durations import collect_duration_warnings

from .functions import load_declarations


class CheckedAgent(msgspec.Struct):
    """The functions that would run, and the errors."""

    functions: dict[str, str] = {}
    """The place of each function, by its name."""
    streams: set[str] = set()
    """The streams that they write."""
    file_errors: list[tuple[str, str]] = []
    """Each has a location and a message, which may name a more exact one."""
    settings_error: str = ""
    warnings: list[str] = []


def check_agent(files: list[Path], settings_file: Path | None) -> CheckedAgent:
    """Check the constraints between the settings of `[agent]`, and load `files` in order."""
    checked = CheckedAgent()
    settings = AgentSettings()
    with collect_errors(), collect_duration_warnings():  # The caller reports on the single settings.
        settings = load_settings(AgentSettings, "agent", file=settings_file)

    config: Mapping[str, Any] = {}
    try:
        config = parse_function_config(settings.function_config)
        if not settings.join:  # Joining fills in the broker and the identity, and needs the network.
            validate_agent_settings(settings)
        if settings.functions:
            resolve_sources((), settings.functions)
    except EdgewaterError as error:
        checked.settings_error = str(error)

    _check_files(files, config, checked)
    return checked


def _check_files(files: list[Path], config: Mapping[str, Any], checked: CheckedAgent) -> None:
    declarations: dict[str, FunctionDeclaration] = {}
    for file in files:
        try:
            loaded = load_declarations(file, config)
        except EdgewaterError as error:
            checked.file_errors.append((str(file), str(error)))
            continue

        if loaded.warning:
            checked.warnings.append(loaded.warning)
        for name, declaration in loaded.functions.items():
            location = _locate_function(file, name)
            try:
                _check_admission(name, declaration, declarations, checked.functions)
            except RejectError as error:
                checked.file_errors.append((location, str(error)))
            else:
                declarations[name] = declaration
                checked.functions[name] = location
                checked.streams.add(declaration.stream)


def _check_admission(
    name: str, declaration: FunctionDeclaration, others: dict[str, FunctionDeclaration], locations: Mapping[str, str]
) -> None:
    """Raise RejectError if an agent that runs `others` would not run this function (see `admission.py`)."""
    if name in others:
        raise RejectError(f"{locations[name]} has a function {name} too; rename one of them")
    if len(others) >= FUNCTIONS_MAX:
        raise RejectError(f"function {name} would not run: the limit is {FUNCTIONS_MAX} per agent; start another agent")
    if cycle := describe_cycle(others | {name: declaration}):
        raise RejectError(cycle)
    if declaration.topic:
        check_filter(declaration.topic)


def _locate_function(file: Path, name: str) -> str:
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)) and node.name == name:
            return f"{file}:{node.lineno}"
    return str(file)
