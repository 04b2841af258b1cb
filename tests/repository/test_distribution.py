"""The notices cover the packages' third-party files, and the README works as the package's page."""

import json
import re
import tomllib
from pathlib import Path

from tests.repository.sources import PACKAGES, ROOT, project_files, relative
from tools.release.package_page import Repository, check_page, rewrite_readme

NOTICES = (ROOT / "THIRD_PARTY_NOTICES.md").read_text("utf-8")
COVERED_FILES = set(re.findall(r"^- `(.+)`$", NOTICES, re.MULTILINE))
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]


def looks_third_party(path: Path) -> bool:
    """Our own files are readable text without a copyright line."""
    if "vendor" in path.relative_to(ROOT).parts or ".min" in path.suffixes:
        return True
    content = path.read_bytes().lower()
    return any(sign in content for sign in (b"\0", b"copyright", b"@license", b"spdx-license"))


def test_every_third_party_file_has_a_notice() -> None:
    shipped = [path for path in project_files() if path.relative_to(ROOT).parts[0] in PACKAGES]
    third_party = {relative(path) for path in shipped if looks_third_party(path)}
    assert third_party - COVERED_FILES == set(), "add these to THIRD_PARTY_NOTICES.md"


def test_notices_name_the_pinned_versions_of_existing_files() -> None:
    pins = json.loads((ROOT / "package.json").read_text())["devDependencies"]
    for path in map(ROOT.joinpath, COVERED_FILES):
        assert path.is_file()
        if path.parent.parent.name == "vendor":
            assert f"## {path.parent.name} {pins[path.parent.name]}\n" in NOTICES.lower()


def test_metadata_has_the_licences_of_the_notices() -> None:
    licences = re.findall(r"^Licence: (.+)$", NOTICES, re.MULTILINE)
    assert len(licences) == NOTICES.count("\n## ")
    assert set(PROJECT["license"].split(" AND ")) == {"Apache-2.0", *licences}

    shipped = {relative(path) for pattern in PROJECT["license-files"] for path in ROOT.glob(pattern)}
    texts = {name for name in COVERED_FILES if name.endswith("LICENSE")}
    assert shipped == {"LICENSE", "THIRD_PARTY_NOTICES.md", *texts}


def test_readme_keeps_its_links_and_picture_on_the_packages_page() -> None:
    repository = Repository("https://repository.invalid", "v1")
    page = rewrite_readme((ROOT / "README.md").read_text("utf-8"), repository)

    assert "https://repository.invalid/raw/v1/docs/images/dashboard.png" in check_page(page, repository, ROOT)
    assert "not on PyPI" not in page
