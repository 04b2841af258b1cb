"""Write the names that a release documents into the current folder, for `test_documented.py`.

`add_release.py` runs this with the release's code. It reads the README, the manual, the changelog, the examples, and
the packages' own docstrings, templates and help.

    imports.txt      `module name` of each import
    signatures.txt   the arguments of what is imported, and the methods and properties that the manual mentions
    commands.txt     each command line
    flags.txt        each command with each of its flags, from the reference
    settings.toml    each setting with its default
    routes.txt       the paths of the console and the gateway
"""

import ast
import importlib
import inspect
import re
import shlex
import subprocess
import sys
import tomllib
from annotationlib import Format
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.compatibility.releases.release_commands import edgewater

HERE = Path(__file__).resolve().parent
PACKAGES = "edgewater|edge_agent|stream_jobs|lake|edgewater_server"
_IMPORT = re.compile(rf"(?:^[ >]*|`)((?:from|import) (?:{PACKAGES})\b[^\n(`]*(?:\([^)]*\))?)", re.MULTILINE)
_COMMAND = re.compile(r"(?:^[ $]*|`|\| )edgewater ((?:[a-z]|--)(?:[^`\n]|\\\n)*)", re.MULTILINE)
_SYNOPSIS = re.compile(r": |\.\.\.|\[|\]|(?<! )\|")
_PLACEHOLDER = re.compile(r"[A-Z]+(?:\.py)?")
_ROUTES = {
    "console": re.compile(r"(?:`|:8088)(/metrics|/grafana/[\w.]+)"),
    "gateway": re.compile(r"127\.0\.0\.1:8090(?!/f/NAME)(/[\w/-]+)"),
}
_RETURNED = ("lake Lake", "lake Result", "lake Snapshot", "lake Table", "lake Transaction")
"""Classes that users get from `edgewater.open()` and never construct."""


def _git(*words: str) -> str:
    return subprocess.run(["git", *words], cwd=HERE, capture_output=True, text=True, check=True).stdout


def pages(commit: str) -> Iterator[str]:
    """Yield the text of each manual page and example, and each multi-line string in the packages."""
    for name in _git("ls-tree", "-r", "--name-only", "--full-tree", commit).splitlines():
        if name == "CHANGELOG.md":  # Its tables list the names that were removed.
            yield re.sub(r"^ *\|.*\n", "", _git("show", f"{commit}:{name}"), flags=re.MULTILINE)
        elif (name.endswith(".md") and not name.startswith("docs/adr/")) or name.startswith("examples/"):
            yield _git("show", f"{commit}:{name}")
        elif re.match(rf"(?:{PACKAGES})/.*\.py$", name):
            for node in ast.walk(ast.parse(_git("show", f"{commit}:{name}"))):
                if isinstance(node, ast.Constant) and isinstance(node.value, str) and "\n" in node.value:
                    yield node.value


def imports_in(text: str) -> Iterator[str]:
    """Yield `module name` for each `from` import in `text`, and `module` for each plain import."""
    for match in _IMPORT.finditer(text):
        try:
            (found,) = ast.parse(re.sub(r" {3,}\S.*$", "", match[1])).body
        except SyntaxError:
            continue  # a sentence that begins with `from`
        if isinstance(found, ast.ImportFrom):
            yield from (f"{found.module} {alias.name}" for alias in found.names if alias.name != "*")
        elif isinstance(found, ast.Import):
            # Only docstrings for developers import a submodule whole.
            yield from (alias.name for alias in found.names if "." not in alias.name)


def commands_in(text: str) -> Iterator[str]:
    """Yield the arguments of each complete `edgewater` command line in `text`."""
    for match in _COMMAND.finditer(text):
        if match.end() == len(text) and text.endswith(" "):
            continue  # The line continues with a field of an f-string.
        # Text after two or more spaces is an explanation.
        line = re.sub(r" {2,}.*$", "", match[1].replace("\\\n", " ").strip()).rstrip(".,;:")
        if _SYNOPSIS.search(line):
            continue
        lexer = shlex.shlex(line.replace(" 2>&1", ""), posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        try:
            words = list(lexer)
        except ValueError:
            continue  # The quoted string continues on the next line.
        ends = [number for number, word in enumerate(words) if word in {"|", "<", ">", ">>", "&", "&&", ";", "#"}]
        words = words[: ends[0]] if ends else words
        if not any(map(_PLACEHOLDER.fullmatch, words)):
            yield shlex.join(words)


def format_arguments(function: Any, manual: str) -> str:
    """Return a signature without types and default values, such as `(sql, parameters=..., *, timeout_s=...)`.

    Optional keyword-only arguments that the manual never names are internal, and are left out.
    """
    parameters = []
    for parameter in inspect.signature(function, annotation_format=Format.STRING).parameters.values():
        is_optional = parameter.default is not parameter.empty
        is_named = f"{parameter.name}=" in manual or f"`{parameter.name}`" in manual
        if is_named or not is_optional or parameter.kind != parameter.KEYWORD_ONLY:
            default = ... if is_optional else parameter.empty
            parameters.append(parameter.replace(annotation=parameter.empty, default=default))
    return str(inspect.Signature(parameters)).replace("Ellipsis", "...")


def signatures_of(imports: set[str], manual: str) -> Iterator[str]:
    """Yield `module name(arguments)` for each import and each of its methods that the manual mentions."""
    used, named = set(re.findall(r"\.([a-z]\w*)", manual)), set(re.findall(r"`([a-z]\w*)[`(]", manual))
    for line in {*imports, "edgewater open", "lake open", *_RETURNED}:
        module, _, name = line.partition(" ")
        value = getattr(importlib.import_module(module), name) if name else None
        if not callable(value) or (inspect.isclass(value) and issubclass(value, BaseException)):
            continue
        if line not in _RETURNED:
            yield line + format_arguments(value, manual)
        mentioned = used if line in _RETURNED else used | named
        for member in mentioned & set(dir(value)) if inspect.isclass(value) else ():
            attribute = getattr(value, member)
            arguments = format_arguments(attribute, manual) if inspect.isfunction(attribute) else ""
            yield f"{line}.{member}{arguments}"


def flags_in(reference: str, settings: dict[str, dict[str, object]]) -> Iterator[str]:
    """Yield each command of the reference, alone and with each flag. A command may take all settings of a section."""
    for part in reference.split("\n### edgewater ")[1:]:
        text = part.partition("\n## ")[0]  # Older pages list common options below this heading.
        command = text.partition("\n")[0]
        yield command
        for cell in re.findall(r"^\| (`-.*?) \| ", text, re.MULTILINE):
            yield from (f"{command} {flag}" for flag in re.findall(r"`(--?[\w-]+)", cell))
        for section in re.findall(r"^\| settings of `\[(\w+)\]`", text, re.MULTILINE):
            yield from (f"{command} --{name.replace('_', '-')}" for name in settings[section])


def default_settings() -> str:
    """Return the output of `edgewater settings` without its explanations, and with every default in effect."""
    lines = re.findall(r"^(?:# (?=\w+ = )|(?=\[))(.*)", edgewater("settings"), re.MULTILINE)
    return "\n".join(lines).replace("\n[", "\n\n[") + "\n"


def main(commit: str) -> None:
    """Write every list."""
    texts, settings = list(pages(commit)), default_settings()
    names = _git("ls-tree", "-r", "--name-only", "--full-tree", commit).splitlines()
    for_users = (
        name
        for name in names
        if re.fullmatch(r"README\.md|docs/(operator/|recipes/|reference/)?[^/]+\.md|examples/.+", name)
    )
    manual = "\n".join(_git("show", f"{commit}:{name}") for name in for_users)
    imports = {line for text in texts for line in imports_in(text)}
    lists = {
        "imports": imports,
        "signatures": signatures_of(imports, manual),
        "commands": (line for text in texts for line in commands_in(text)),
        "flags": flags_in(_git("show", f"{commit}:docs/reference/commands.md"), tomllib.loads(settings)),
        "routes": (f"{service} {path}" for service, route in _ROUTES.items() for path in route.findall(manual)),
    }
    for name, lines in lists.items():
        Path(f"{name}.txt").write_text("\n".join(sorted(set(lines))) + "\n", "utf-8")
    Path("settings.toml").write_text(settings, "utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
