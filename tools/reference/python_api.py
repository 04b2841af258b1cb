"""Generate the reference of the Python API from the signatures and docstrings of what `edgewater` exports."""

import inspect
import re
import textwrap
from annotationlib import Format
from typing import Any

import edgewater
from edgewater import testing

GROUPS = {
    "Functions on devices": (
        "every",
        "continuous",
        "on_topic",
        "on_stream",
        "child",
        "readings",
        "Message",
        "config",
        "state_dir",
    ),
    "Jobs": ("Job",),
    "Queries": ("open", "Lake", "Snapshot", "Table", "Result", "Transaction"),
    "Tests": ("testing.FunctionKit", "testing.JobKit"),
    "Errors": (
        "EdgewaterError",
        "RejectError",
        "LimitError",
        "DecodeError",
        "RetryError",
        "ConflictError",
        "StopError",
        "SettingsError",
        "FencedError",
    ),
}
"""The page's headings, with the names below each. A test checks that they are all that `edgewater` exports."""

_INTRODUCTION = """# Python API

Import everything from `edgewater`, and the two kits from `edgewater.testing`. `from edgewater import *` gives only the
decorators, `readings` and `Message`. A device has those, `config`, `FunctionKit` and the errors. `open`, its types and
`ConflictError` need the extra `lake`, and `Job` and `JobKit` need `stream`.
"""
_LIST_SECTIONS = ("Args:", "Attributes:", "Raises:")
_FOR_WORKERS = (
    "Job.is_default",
    "Job.reads_from_lake",
    "Job.reads_stream",
    "Job.get_steps",
    "Job.isolate_step",
    "Job.select_outputs",
)
"""Members that Edgewater's own services call, and that are of no use in a job file."""
_SIGNATURE_WIDTH = 100


def format_python_page() -> str:
    parts = [_INTRODUCTION]
    for title, names in GROUPS.items():
        parts.append(f"## {title}\n")
        for name in names:
            module = testing if name.startswith("testing.") else edgewater
            short_name = name.removeprefix("testing.")
            parts += _describe(short_name, getattr(module, short_name))
    return "\n".join(parts)


def _describe(name: str, value: Any) -> list[str]:
    parts = [f"### {name}\n"]
    if inspect.isfunction(value):
        return [*parts, _format_signature(name, value), format_docstring(value.__doc__)]
    if not inspect.isclass(value):
        return [*parts, format_docstring(type(value).__doc__)]
    if issubclass(value, Exception):
        bases = ", ".join(f"`{base.__name__}`" for base in value.__bases__)
        return [*parts, f"Derives from {bases}.\n", format_docstring(value.__doc__)]
    if "Args:" in (value.__doc__ or ""):  # Users do not create the other classes.
        parts.append(_format_signature(name, value))
    parts.append(format_docstring(value.__doc__))
    for member_name, member in _list_members(value).items():
        parts.append(f"#### {name}.{member_name}\n")
        if inspect.isfunction(member):
            parts.append(_format_signature(member_name, member))
        parts.append(format_docstring(member.__doc__))
    return parts


def _list_members(cls: type) -> dict[str, Any]:
    """Return the public methods and properties that have a docstring, in the order of the source."""
    return {
        name: member
        for name, member in vars(cls).items()
        if inspect.isfunction(member) or isinstance(member, property)
        if member.__doc__ and not name.startswith("_") and f"{cls.__name__}.{name}" not in _FOR_WORKERS
    }


def _format_signature(name: str, function: Any) -> str:
    signature = inspect.signature(function, annotation_format=Format.STRING)
    parameters = []
    has_star = False
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
            parameters.append("*")
        has_star = has_star or parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_POSITIONAL)
        if parameter.name != "self":
            # Annotations are strings, which `str()` would put in quotes.
            parameters.append(str(parameter).replace(repr(parameter.annotation), str(parameter.annotation), 1))
    has_result = not inspect.isclass(function) and signature.return_annotation is not signature.empty
    result = f" -> {signature.return_annotation}" if has_result else ""
    text = f"{name}({', '.join(parameters)}){result}"
    if len(text) > _SIGNATURE_WIDTH:
        text = "".join([f"{name}(\n", *(f"    {parameter},\n" for parameter in parameters), f"){result}"])
    return f"```py\n{text}\n```\n"


def format_docstring(docstring: str | None) -> str:
    """Convert a docstring in Google's style to Markdown."""
    blocks = []
    # A section ends at the next line that is not indented.
    for block in re.split(r"\n\n(?=\S)", inspect.cleandoc(docstring or "")):
        title, _, body = block.partition("\n")
        body = textwrap.dedent(body)
        if title in _LIST_SECTIONS:
            blocks.append(f"**{title}**\n\n{_format_entries(body)}")
        elif title == "Example:":
            blocks.append(f"```pycon\n{body}\n```")
        elif title == "Returns:":
            blocks.append(f"**{title}** {body}")
        else:
            blocks.append(block)
    return "\n\n".join(blocks) + "\n"


def _format_entries(body: str) -> str:
    entries = []
    for entry in re.split(r"\n(?=\*{0,2}\w+: )", body):
        name, _, text = entry.partition(": ")
        entries.append(f"- `{name}`: {' '.join(text.split())}")
    return "\n".join(entries)
