"""The `edgewater settings` command, which prints all settings as a commented TOML file or as Markdown.

It reads no settings file. It imports the modules that declare settings, none of which imports a third-party library.
"""

from __future__ import annotations

import argparse
import sys
from typing import Any

from edgewater.server_packages import is_left_out
from edgewater.settings.loading import format_default, get_declared_fields, get_metavar, render_sample_section
from edgewater.settings.sections import SECTIONS, import_settings_class
from edgewater.settings.values import format_with_unit

_INTRODUCTION = """# Settings

Every service reads its settings from four sources, each of which overrides the previous one: its defaults, its section
of the [project's](project.md) `edgewater.toml` or of the file given with `--config FILE.toml`, the environment, and the
command line. These three are equivalent:

```toml
[agent]
device = "pump-7"
spool_bytes_max = "1GiB"
```

    EDGEWATER_AGENT__DEVICE=pump-7 EDGEWATER_AGENT__SPOOL_BYTES_MAX=1GiB edgewater agent run
    edgewater agent run --device pump-7 --spool-bytes-max 1GiB

One file can hold the sections of all services; each service reads its own. An unknown name is an error, reported with
its file, its line and the closest valid name. Sizes can have a unit (B, kB, MB, GB, TB, KiB, MiB, GiB, TiB), and so can
[durations](times.md#durations). A number without a unit is in the unit that the setting's name states.

`edgewater settings` prints all settings as a commented file; `edgewater settings agent` prints one section.
"""


def add_settings_command(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `edgewater settings`."""
    parser.description = "Print every setting with its default, as a TOML file in which they are commented out."
    parser.epilog = "examples:\n  edgewater settings agent > edgewater.toml\n  edgewater settings bridge\n"
    parser.add_argument("section", nargs="?", choices=list(SECTIONS), metavar="SECTION", help=", ".join(SECTIONS))
    parser.add_argument("--markdown", action="store_true", help="print Markdown tables instead")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    names = [arguments.section] if arguments.section else [name for name in SECTIONS if not is_left_out(SECTIONS[name])]
    if arguments.markdown:
        sys.stdout.write(render_settings_page())
    else:
        sys.stdout.write("\n".join(render_sample_section(import_settings_class(name), name) for name in names))
    return 0


def render_settings_page() -> str:
    """Return all settings as Markdown. This is most of docs/reference/settings.md."""
    parts = [_INTRODUCTION]
    for section in SECTIONS:
        cls = import_settings_class(section)
        parts.append(f"\n## [{section}]\n\n{(cls.__doc__ or '').strip()}\n\n| setting | value | default | meaning |\n")
        parts.append("|---|---|---|---|\n")
        for name, (kind, field) in get_declared_fields(cls).items():
            cells = [
                f"`{name}`",
                _describe_allowed_values(name, kind, field),
                format_default(name, field.default),
                field.metadata["help"],
            ]
            parts.append("| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n")
    return "".join(parts)


def _describe_allowed_values(name: str, kind: Any, field: Any) -> str:
    description = get_metavar(name, kind, field).strip("{}").replace(",", ", ")
    minimum, maximum = field.metadata["minimum"], field.metadata["maximum"]
    description = {"N": "whole number" if kind is int else "number", "DIR": "directory"}.get(description, description)
    low = "" if minimum is None else f" from {format_with_unit(name, minimum)}"
    high = "" if maximum is None else f" to {format_with_unit(name, maximum)}"
    return description.lower() + low + high
