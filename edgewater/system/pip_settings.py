"""Parse pip's configuration."""

from __future__ import annotations

import ast
import re

__all__ = ["parse_download_settings"]


def parse_download_settings(listing: str) -> dict[str, str]:
    """Return the settings that apply to `pip download`, given the output of `pip config list`."""
    settings = {}
    # As in pip, a later section overrides an earlier one, and an empty value is ignored.
    for section in ("global", "download", ":env:"):
        for key, literal in re.findall(rf"(?m)^{section}\.([\w-]+)=(.*)$", listing):
            if value := ast.literal_eval(literal):
                settings[key] = value
    return settings
