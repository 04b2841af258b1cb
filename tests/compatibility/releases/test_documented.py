"""Test that the imports, commands, flags, settings and routes that the latest release documented still work.

`write_documented_names.py` collected them into the release's folder.
"""

import ast
import functools
import importlib
import inspect
import re
import shlex
import subprocess
import sys
import tomllib
from annotationlib import Format
from pathlib import Path
from typing import Any

import httpx2
import pytest

from edgewater.cli.dispatch import command_parser, top_parser
from edgewater.cli.main import COMMANDS, main
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import import_settings_class
from edgewater_server.fleet.gateway.call_rules import read_call_rules
from tests.compatibility.releases.samples import releases_with, unpacked
from tests.support import forked
from tests.support.processes import Product, edgewater
from tests.support.services.released_wheels import LATEST_RELEASE, RELEASES_FOLDER
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

CALCULATOR = """
from flask import Flask

app = Flask(__name__)

@app.get("/")
@app.get("/add")
def answer():
    return "calculated"
"""
BOILER = """
from edgewater import every

@every(600)
def boiler():
    return {"temperature": 71.5}
"""
RELEASE = RELEASES_FOLDER / LATEST_RELEASE
REMOVED: set[str] = set()
"""The documented imports that were removed on purpose. The changelog has an upgrade step for each."""
_INCOMPLETE = r"needs a value|needs at least one value|(is|are) missing|is required"
"""Matches the errors for a command line that has only valid words but lacks something."""


def _lines(name: str) -> list[str]:
    lines = (RELEASE / f"{name}.txt").read_text("utf-8").splitlines()
    return [line for line in lines if line.partition("(")[0] not in REMOVED]


def test_removed_imports_were_documented_and_are_refused() -> None:
    for line in sorted(REMOVED):
        assert line in (RELEASE / "imports.txt").read_text("utf-8").splitlines()
        module, name = line.split()
        command = [sys.executable, "-c", f"from {module} import {name}"]
        assert b"ImportError" in subprocess.run(command, capture_output=True, check=False).stderr, line


@pytest.mark.parametrize("line", _lines("imports"))
def test_every_documented_import_works(line: str) -> None:
    module, _, name = line.partition(" ")
    found = importlib.import_module(module)
    assert not name or getattr(found, name) is not None


def test_every_documented_command_line_parses(capsys: pytest.CaptureFixture[str]) -> None:
    """A page may name a command without its required arguments. Such a command only has to exist."""
    lines = _lines("commands")
    assert len(lines) > 200
    parser = functools.cache(command_parser)
    refused = []
    for line in lines:
        words = shlex.split(line)
        words = words[1:] if words[0] == "help" else words
        try:
            if words[0] in COMMANDS:
                parser(words[0]).parse_args(words[1:])
            else:
                top_parser().parse_args(words)
        except SystemExit as end:
            output = capsys.readouterr().err
            is_only_named = len(words) <= 2 and re.search(_INCOMPLETE, output)
            if end.code and not is_only_named:
                refused.append(f"edgewater {line}: {output}")
    assert not refused, "\n".join(refused)


def _incompatibility(documented: str, function: Any) -> str:
    """Return why a call that fitted the arguments `documented` would not fit `function`, or an empty string."""
    (definition,) = ast.parse(f"def documented{documented}: pass").body
    old, signature = definition.args, inspect.signature(function, annotation_format=Format.STRING)
    positional = [argument.arg for argument in (*old.posonlyargs, *old.args)]
    if [*signature.parameters][: len(positional)] != positional:
        return f"it takes {signature}"
    required = positional[: len(positional) - len(old.defaults)]
    keywords = {argument.arg: default for argument, default in zip(old.kwonlyargs, old.kw_defaults, strict=True)}
    all_keywords = dict.fromkeys(keywords)
    try:
        signature.bind(*required, **{name: None for name, default in keywords.items() if default is None})
        signature.bind(*positional, *(["one", "another"] if old.vararg else []), **all_keywords)
        if not old.vararg:
            signature.bind(*old.posonlyargs, **{argument.arg: None for argument in old.args}, **all_keywords)
    except TypeError as error:
        return str(error)
    return ""


def test_every_function_and_method_takes_its_documented_arguments() -> None:
    lines = _lines("signatures")
    assert len(lines) > 40
    problems = []
    for line in lines:
        module, name, arguments = re.fullmatch(r"(\S+) ([\w.]+)(.*)", line).groups()
        value = functools.reduce(getattr, name.split("."), importlib.import_module(module))
        if arguments and (problem := _incompatibility(arguments, value)):
            problems.append(f"{line}: {problem}")
    assert not problems, "\n".join(problems)


def test_every_command_has_its_documented_flags(capsys: pytest.CaptureFixture[str]) -> None:
    """This asks the parser, so a hidden alias counts. The only error allowed is a missing value or argument."""
    lines = _lines("flags")
    assert len(lines) > 500
    parser = functools.cache(command_parser)
    problems = []
    for line in lines:
        command, *words = line.split()
        try:
            parser(command).parse_args(words)
        except SystemExit:
            message = capsys.readouterr().err
            if not re.search(_INCOMPLETE, message):
                problems.append(f"edgewater {line}: {message}")
    assert not problems, "\n".join(problems)


def test_every_setting_is_read_from_a_file_and_from_the_environment() -> None:
    file = RELEASE / "settings.toml"
    sections = tomllib.loads(file.read_text("utf-8"))
    assert sum(map(len, sections.values())) > 150
    for section, values in sections.items():
        variables = {f"EDGEWATER_{section}__{name}".upper(): str(value) for name, value in values.items()}
        from_file = load_settings(import_settings_class(section), section, file=file, environment={})
        assert load_settings(import_settings_class(section), section, environment=variables) == from_file


@pytest.mark.parametrize("release", releases_with("tables.toml"), ids=lambda release: release.name)
def test_every_key_of_alarms_calls_and_mappings_is_understood(
    release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "edgewater.toml"
    file.write_bytes((release / "tables.toml").read_bytes())
    (tmp_path / "receiver.py").write_text("def store(messages):\n    pass\n")
    monkeypatch.setenv("SAMPLE_SECRET", "c2VjcmV0")
    monkeypatch.setenv("SAMPLE_CHAT", "json://chat.example")
    monkeypatch.setenv("SAMPLE_TOKEN", "0123456789abcdef" * 3)
    tables = tomllib.loads(file.read_text("utf-8"))
    assert main(["alarms", "check", "--config", str(file)]) == 0
    assert f"{len(tables['alarms'])} alarms" in capsys.readouterr().out
    message = ["--topic", "plant/7/state", "--payload", '{"at": 1767319445, "temp": 20}']
    assert main(["mapping", "check", "--config", str(file), *message]) == 0
    assert re.search(r"boiler-7 .* temperature +20", capsys.readouterr().out)
    assert len(read_call_rules(file)) == len(tables["calls"])


def _routes(service: str) -> list[str]:
    paths = [line.removeprefix(f"{service} ") for line in _lines("routes") if line.startswith(f"{service} ")]
    assert paths
    return paths


def test_console_answers_every_documented_route(tmp_path: Path) -> None:
    data = unpacked(RELEASES_FOLDER / "7dff7b80", "plant", tmp_path) / "data"
    (data / "console-users").unlink()
    parameters = {
        "device": "boiler-1", "name": "temperature", "from": 1736985600_000, "to": 1737072000_000,
        "interval": 3600_000, "sql": "SELECT 1",
    }  # fmt: skip
    with Product(tmp_path, "console", edgewater("console", "--dir", data, "--port", "0")) as console:
        url = until(lambda: re.search(r"http://127\.0\.0\.1:\d+", console.tail()), what="the console's address")[0]
        with httpx2.Client(base_url=url, params=parameters, timeout=DEADLINE_S, trust_env=False) as client:
            for path in _routes("console"):
                answer = client.get(path)
                assert answer.status_code == 200, f"{path}: {answer.text}"


def test_gateway_calls_a_function_by_every_documented_route(tmp_path: Path) -> None:
    files = {tmp_path / "calculator.py": CALCULATOR, tmp_path / "boiler.py": BOILER}
    for file, text in files.items():
        file.write_text(text)
    up = RunningStack(
        tmp_path / "data", *map(str, files), "--device", "boiler-7", "--mqtt-port", "0", "--http-port", "0"
    )
    with up.start().product:
        forked.run(edgewater("devices", "set", "boiler-7", "site=north", "--new", "--dir", up.directory), check=True)
        url = re.search(r"(http://127\.0\.0\.1:\d+)/f/NAME/", up.output)[1]
        with httpx2.Client(base_url=url, timeout=DEADLINE_S, trust_env=False) as client:
            for route in _routes("gateway"):
                # One guide calls its web application under other names.
                path = route.replace("/tank-1/f/cellular_logger/raw", "/boiler-7/f/calculator/add")
                expected = "calculated" if "calculator" in path else "71.5"
                until(lambda path=path, expected=expected: expected in client.get(path).text, what=path)
