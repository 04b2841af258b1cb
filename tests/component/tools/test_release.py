"""The checks of a release's tag and page. `make rehearse-release` tests the packages themselves."""

import pytest

from tests.repository.sources import ROOT
from tools.release.__main__ import main
from tools.release.errors import ReleaseError
from tools.release.package_page import Repository, check_page, rewrite_readme
from tools.release.tags import check_tag

URL = "https://repository.invalid/owner/name"
REPOSITORY = Repository(URL, "v1.2.3")


def test_tag_of_a_dated_version_is_accepted():
    check_tag("v1.2.3", "1.2.3", "# Changelog\n\n## 1.2.3 (2026-01-01)\n\n## 1.2.2 (unreleased)\n")


@pytest.mark.parametrize(
    ("tag", "changelog", "message"),
    [
        ("v1.2", "## 1.2.3", "tag it as v1.2.3"),
        ("v1.2.3", "## 1.2.30\n## 1.2.3", "does not begin with 1.2.3"),
        ("v1.2.3", "## 1.2.3 (unreleased)", "put the date there"),
    ],
)
def test_tag_that_disagrees_with_the_files_is_refused(tag, changelog, message):
    with pytest.raises(ReleaseError, match=message):
        check_tag(tag, "1.2.3", changelog)


def test_wrong_tag_leaves_nothing_to_publish(tmp_path, capsys):
    assert main(["--tag", "v0.0.0", "--repository", URL, "--output", str(tmp_path)]) == 1
    assert "the tag is v0.0.0" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_packages_without_a_repository_cannot_be_kept(tmp_path, capsys):
    with pytest.raises(SystemExit):
        main(["--output", str(tmp_path)])
    assert "needs --tag and --repository" in capsys.readouterr().err


@pytest.mark.parametrize("picture", ["![chart](chart.png)", '<img src="chart.png">'])
def test_links_lead_to_pages_and_pictures_to_raw_files(tmp_path, picture):
    (tmp_path / "chart.png").touch()
    (tmp_path / "guide.md").touch()

    page = rewrite_readme(f"[{picture}](guide.md#start)", REPOSITORY)

    assert check_page(page, REPOSITORY, tmp_path) == [
        f"{URL}/blob/v1.2.3/guide.md#start",
        f"{URL}/raw/v1.2.3/chart.png",
    ]


@pytest.mark.parametrize(
    "text", ["[a](https://example.com/a)", "[a](#use)", "`steps[0](row)`", "```\nsteps[0](row)\n```"]
)
def test_code_and_links_that_work_anywhere_are_unchanged(text):
    assert rewrite_readme(text, REPOSITORY) == text


@pytest.mark.parametrize(
    ("text", "message"), [("[a]\n\n[a]: LICENSE", "stays relative"), ("[a](gone)", "does not exist")]
)
def test_broken_link_is_refused(text, message):
    with pytest.raises(ReleaseError, match=message):
        check_page(rewrite_readme(text, REPOSITORY), REPOSITORY, ROOT)
