"""Checks of the documentation: links resolve, commands parse, and the README's function runs."""

import re
import shlex
from pathlib import Path

import pytest

import edgewater.testing
from edgewater.cli.dispatch import command_parser
from edgewater.cli.main import COMMANDS
from edgewater.settings.loading import get_declared_fields
from edgewater.settings.sections import import_settings_class
from edgewater.testing import FunctionKit
from edgewater_server.alarms.definition import conditions as alarm_conditions
from edgewater_server.alarms.definition import keys as alarm_keys
from edgewater_server.alarms.definition import receiver_config
from edgewater_server.fleet.gateway.call_rules import CALL_RULE_KEYS, CallRule
from tests.repository.sources import project_files, relative
from tests.support.pages import blocks_of
from tools import reference
from tools.reference import python_api

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
_COMMAND = re.compile(rf"(?:^|[`\s/])edgewater ((?:{'|'.join(COMMANDS)})\b(?!/)[^`\n]*)", re.MULTILINE)

# Topics of MQTT begin with the same word as the package.
_TOPICS = r"edgewater/(?:ack|batch|hello|report)\b"
_PATH = re.compile(
    rf"`(?!{_TOPICS})((?:edgewater|edge_agent|lake|stream_jobs|edgewater_server|deploy|tools|tests|benchmarks|examples)/[\w/.*-]+)`"
)


def _commands(text: str) -> list[list[str]]:
    """Return the `edgewater` command lines in a page that have at least one option."""
    commands = []
    for match in _COMMAND.finditer(re.sub(r"<!-- run: .* -->", "", text)):
        # Strip a trailing `# exits 1`, a redirection or a second command.
        line = re.sub(r"\s+(# exits \d+|[<>] \S+|&& .*)\s*$", "", match.group(1)).split("   ")[0].rstrip(" .,;:)")
        if "--" in line and "..." not in line and "[" not in line and "|" not in line:
            commands.append(shlex.split(line))
    return commands


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_relative_link_resolves(page: Path) -> None:
    links = re.findall(r"\]\(([^)#\s]+)[^)]*\)", page.read_text("utf-8"))
    broken = [link for link in links if "://" not in link and not (page.parent / link).exists()]
    assert broken == []


def _headings(page: Path) -> set[str]:
    """Return the anchors of a page's headings."""
    titles = re.findall(r"^#+ (.+)$", page.read_text("utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}


def test_every_link_to_a_heading_resolves() -> None:
    links = [
        (page, target, heading)
        for page in PAGES
        for target, heading in re.findall(r"\]\(([^)#\s:]*)#([^)\s]+)\)", page.read_text("utf-8"))
    ]
    assert len(links) > 20
    missing = [
        (page.name, target, heading)
        for page, target, heading in links
        if heading not in _headings(page.parent / target if target else page)
    ]
    assert missing == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_documented_command_parses(page: Path) -> None:
    for words in _commands(page.read_text("utf-8")):
        try:
            command_parser(words[0]).parse_args(words[1:])
        except SystemExit as end:
            # `--help` ends with 0.
            if end.code:
                pytest.fail(f"{page.name} shows what is not understood: edgewater {shlex.join(words)}")


def test_tests_named_in_pages_exist() -> None:
    there = {
        found
        for path in ROOT.glob("tests/**/*.py")
        for found in (path.stem, *re.findall(r"def (test_\w+)", path.read_text("utf-8")))
    }
    named = {(page.name, name) for page in PAGES for name in re.findall(r"`(test_\w+)`", page.read_text("utf-8"))}
    assert len(named) > 10
    assert [(page, name) for page, name in sorted(named) if name not in there] == []


def test_paths_named_in_pages_exist() -> None:
    named = {(str(page.relative_to(ROOT)), path) for page in PAGES for path in _PATH.findall(page.read_text("utf-8"))}
    assert len(named) > 20
    assert [(page, path) for page, path in sorted(named) if not any(ROOT.glob(path.rstrip("/")))] == []


def test_pages_named_in_files_exist() -> None:
    named = {
        (relative(path), page)
        for path in project_files()
        if path.suffix in {".py", ".toml", ".md", ""}
        for page in re.findall(r"(?<![\w:])docs/[\w/.-]+\.md\b", path.read_text("utf-8", "replace"))
    }
    assert len(named) > 20
    assert [(path, page) for path, page in sorted(named) if not (ROOT / page).exists()] == []


def test_generated_reference_is_current() -> None:
    """Run `make reference` to regenerate it."""
    texts = {path.name: path.read_text("utf-8") for path in reference.FOLDER.glob("*.md")}
    assert {name: text for name, text in texts.items() if text.startswith(reference.GENERATED)} == reference.pages()


def test_python_reference_has_every_name_that_edgewater_exports() -> None:
    exported = {*edgewater._MODULES, *(f"testing.{name}" for name in edgewater.testing.__all__)} - {"testing"}
    assert sorted(name for names in python_api.GROUPS.values() for name in names) == sorted(exported)


def test_keys_that_parsers_allow_together_are_the_documented_ones() -> None:
    conditions = {key for condition in alarm_conditions._Condition for key in condition.value}
    options = {*receiver_config._COMMON_KEYS, *(key for keys in receiver_config._KEYS_BY_KIND.values() for key in keys)}
    assert conditions == set(alarm_keys.CONDITION_KEYS)
    assert options == set(alarm_keys.RECEIVER_OPTIONS)
    assert list(receiver_config._KEYS_BY_KIND) == list(alarm_keys.RECEIVER_KINDS)
    assert tuple(CALL_RULE_KEYS) == CallRule.__slots__


@pytest.mark.parametrize("is_internal", [False, True], ids=["manual", "internals"])
def test_index_lists_each_of_its_pages_once_and_no_other(is_internal: bool) -> None:
    docs = ROOT / "docs"
    index = docs / "internals" / "index.md" if is_internal else docs / "index.md"
    links = re.findall(r"^- \[[^]]+\]\(([^)#]+)\)", index.read_text("utf-8"), re.MULTILINE)
    listed = [(index.parent / link).resolve() for link in links]

    pages = [page for page in docs.glob("**/*.md") if page != index and not page.name[0].isdigit()]
    expected = [page for page in pages if (page.parent.name in {"internals", "adr"}) == is_internal]
    assert sorted(page for page in listed if docs in page.parents) == sorted(expected)


def test_index_of_design_decisions_lists_each() -> None:
    decisions = (ROOT / "docs" / "adr" / "index.md").read_text("utf-8")
    assert [page.name for page in ROOT.glob("docs/adr/0*.md") if f"({page.name})" not in decisions] == []


def test_examples_show_no_test_plumbing() -> None:
    plumbing = re.compile(
        r"^\$ .*(\| *(cut|awk|tee|grep)\b|\buntil (?!:=)|\bsed -[in]|\$\(edgewater|--retry).*", re.MULTILINE
    )
    assert [(page.name, match[0]) for page in PAGES for match in plumbing.finditer(page.read_text("utf-8"))] == []


def test_command_reference_explains_each_section_with_a_setting_of_that_section() -> None:
    page = reference.commands()
    examples = re.findall(r"settings of `\[(\w+)\]` \| as options: `(\w+)` is `--([\w-]+)`", page)
    assert len(examples) == page.count("| settings of ") > 0
    for section, name, option in examples:
        assert name in get_declared_fields(import_settings_class(section)), section
        assert option.replace("-", "_") == name


def test_command_reference_explains_a_shared_option_once_and_links_to_that_from_each_command() -> None:
    page = reference.commands()
    explained = re.findall(r"^\| `-.* \| (?!as for \[).* \|$", page, re.MULTILINE)
    assert len(explained) == len(set(explained)) > 100

    sections = {part.partition("\n")[0]: part for part in page.split("\n### edgewater ")[1:]}
    links = re.findall(r"^\| (`-.*) \| as for \[`(.*)`\]", page, re.MULTILINE)
    assert len(links) > 20
    for flags, command in links:
        own_flags = re.findall(r"^\| `(-[\w-]+).* \| (?!as for \[).* \|$", sections[command], re.MULTILINE)
        assert set(re.findall(r"`(.*?)`", flags)) <= set(own_flags), command

    for name, parser in command_parser("deployments").subcommands.items():
        flags = {action.option_strings[-1] for action in parser.options} - {"--help", "--debug"}
        first_cells = "".join(re.findall(r"^\| (.*?) \| ", sections[f"deployments {name}"], re.MULTILINE))
        assert set(re.findall(r"`(--[\w-]+)", first_cells)) == flags


def test_command_check_finds_commands_in_the_pages() -> None:
    assert sum(len(_commands(page.read_text("utf-8"))) for page in PAGES) > 20


def test_readme_function_runs_as_printed(tmp_path: Path) -> None:
    function = next(block for block in blocks_of((ROOT / "README.md").read_text("utf-8")) if "@every" in block.text)
    file = tmp_path / "boiler.py"
    file.write_text(function.text)
    kit = FunctionKit(file)
    kit.advance(0)
    found = [(row["name"], row["value"]) for row in kit.rows()]
    assert found == [("temperature", 21.5)]
