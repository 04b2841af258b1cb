"""Check that readers of the changelog can skip the upgrade steps that are not for them."""

import re

import pytest

from tests.repository.sources import ROOT


def split_sections(text: str, level: int) -> list[tuple[str, str]]:
    """Return the title and the text of each section whose heading has this level."""
    parts = re.split(rf"^{'#' * level} (.+)\n", text, flags=re.MULTILINE)
    return list(zip(parts[1::2], parts[2::2], strict=True))


RELEASES = dict(split_sections((ROOT / "CHANGELOG.md").read_text("utf-8"), level=2))


@pytest.mark.parametrize("release", RELEASES)
def test_upgrade_steps_for_everybody_come_first_and_each_other_names_its_reader(release: str) -> None:
    steps = dict(split_sections(RELEASES[release], level=3))["Upgrade steps"]
    (first_title, _), *groups = split_sections(steps, level=4)
    assert first_title == "Everybody"

    titles = [title for title, _ in groups]
    items = [item for _, text in groups for item in re.findall(r"^ *- (?:\*\*)?(.+)", text, re.MULTILINE)]
    assert [line for line in [*titles, *items] if not line.startswith("If you")] == []
