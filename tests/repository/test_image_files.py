"""Static checks of deploy/Dockerfile and its inputs. tests/e2e/containers builds and runs the images."""

import json
import re
import tomllib
from importlib.util import find_spec

import pytest

from edgewater.cli.dispatch import command_parser
from edgewater.settings.project import FOLDER_VARIABLE
from edgewater.system.processes.container import CONTAINER_VARIABLE
from tests.support.processes import ROOT
from tests.support.services.container_images import DOCKERFILE, context_files

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
STAGES = {
    name: (parent, re.findall(r"^([A-Z]+) (.+)$", body, re.MULTILINE))
    for parent, name, body in re.findall(
        r"^FROM (\S+) AS (\S+)$(.*?)(?=^FROM|\Z)", DOCKERFILE.read_text().replace("\\\n", ""), re.MULTILINE | re.DOTALL
    )
}


def list_instructions(stage: str) -> list[tuple[str, str]]:
    """Return the instructions of a stage, after those of the stages that it is built on."""
    parent, own = STAGES[stage]
    return [*([] if parent == "${BASE}" else list_instructions(parent)), *own]


def read_pins(name: str) -> dict[tuple[str, str], set[str]]:
    """Return the hashes of each package and version in a list of requirements."""
    text = (ROOT / "requirements" / f"{name}.txt").read_text().replace("\\\n", "")
    lines = re.findall(r"^([\w.-]+)==(\S+)(.*)$", text, re.MULTILINE)
    return {(package, version): set(re.findall(r"sha256:\w+", rest)) for package, version, rest in lines}


@pytest.mark.parametrize("target", ["agent", "server"])
def test_image_runs_a_valid_command_as_a_numeric_user_with_one_volume_and_a_health_check(target: str) -> None:
    instructions = list_instructions(target)
    last = dict(instructions)
    assert last["USER"] == "10001:10001"
    assert [value for name, value in instructions if name == "VOLUME"] == [last["WORKDIR"]]
    variables = " ".join(value for name, value in instructions if name == "ENV").split()
    assert f"{CONTAINER_VARIABLE}=1" in variables
    assert (f"{FOLDER_VARIABLE}=/app" in variables) == (target == "server")
    # In any other form, a shell would be PID 1 and would not forward SIGTERM.
    assert json.loads(last["ENTRYPOINT"]) == ["edgewater"]
    command, *arguments = json.loads(last["CMD"])
    command_parser(command).parse_args(arguments)
    *_, module, _ = json.loads(last["HEALTHCHECK"].partition("CMD")[2])
    assert find_spec(module)


def test_server_is_the_default_target() -> None:
    assert list(STAGES)[-1] == "server"


def test_build_downloads_only_what_is_pinned_by_hash() -> None:
    installs = re.findall(r"pip (?:--python \S+ )?install[^&\n]*", DOCKERFILE.read_text().replace("\\\n", ""))
    assert len(installs) > 2
    assert [line for line in installs if "--require-hashes" not in line and "--no-index" not in line] == []


@pytest.mark.parametrize("name", ["agent", "build", "demo", "server", "test", "uv"])
def test_shorter_lists_of_requirements_are_part_of_the_lock(name: str) -> None:
    pins, locked = read_pins(name), read_pins("dev")
    assert pins
    assert [pin for pin, hashes in pins.items() if locked.get(pin) != hashes] == [], "run `make lock`"


def test_requirements_of_the_images_have_every_declared_dependency() -> None:
    def find_names(requirements: list[str]) -> set[str]:
        return {re.match(r"[\w-]+", requirement)[0] for requirement in requirements} - {"edgewater"}

    base, extras = PROJECT["project"]["dependencies"], PROJECT["project"]["optional-dependencies"]
    for_server = [one for name in extras.keys() - {"modbus", "opcua"} for one in extras[name]]
    assert {package for package, _ in read_pins("agent")} == find_names(base)
    assert find_names(base + for_server) - {package for package, _ in read_pins("server")} == set(), "run `make lock`"


def test_build_context_has_what_the_build_needs_and_nothing_else() -> None:
    rules = [line for line in (ROOT / ".dockerignore").read_text().splitlines() if not line.startswith("#")]
    assert rules[0] == "*"
    packages = PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]
    files = {str(file.relative_to(ROOT)) for file in context_files()}
    assert {file.partition("/")[0] for file in files} == {
        *packages,
        *("LICENSE", "README.md", "THIRD_PARTY_NOTICES.md", "pyproject.toml", "requirements"),
    }
    assert set(re.findall(r"^COPY (requirements/\S+)", DOCKERFILE.read_text(), re.MULTILINE)) <= files
