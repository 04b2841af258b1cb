"""Prepare the package's page on an index, where the README's relative links would lead nowhere."""

import re
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urldefrag, urljoin, urlsplit

from readme_renderer import markdown

from .errors import ReleaseError

_UNPUBLISHED_NOTE = "The package is not on PyPI yet. "
# Code comes first, so that a call such as `steps[0](row)` is not taken for a link.
_CODE_OR_LINK = re.compile(
    r"""
    ```.*?``` | `[^`\n]*`
    | (?: (?P<picture>!\[[^]]*\]\( | src=") | (?P<link>\]\( | href=") ) (?P<target>[^\#)"\s][^)"\s]*)
    """,
    re.VERBOSE | re.DOTALL,
)


@dataclass(frozen=True)
class Repository:
    """A repository on GitHub, at a tag."""

    url: str
    tag: str

    @property
    def pages_url(self) -> str:
        return f"{self.url}/blob/{self.tag}/"

    @property
    def raw_files_url(self) -> str:
        return f"{self.url}/raw/{self.tag}/"


def rewrite_readme(readme: str, repository: Repository) -> str:
    """Return the README with links and pictures that point into the repository."""

    def make_absolute(match: re.Match[str]) -> str:
        if match["target"] is None:
            return match[0]
        base = repository.raw_files_url if match["picture"] else repository.pages_url
        opening = match["picture"] or match["link"]
        return f"{opening}{urljoin(base, match['target'])}"

    return _CODE_OR_LINK.sub(make_absolute, readme.replace(_UNPUBLISHED_NOTE, ""))


def format_project_urls(repository: Repository) -> str:
    """Return the table of pyproject.toml that fills the page's sidebar."""
    return (
        "\n[project.urls]\n"
        f'Source = "{repository.url}"\n'
        f'Documentation = "{repository.pages_url}docs/index.md"\n'
        f'Changelog = "{repository.pages_url}CHANGELOG.md"\n'
        f'Issues = "{repository.url}/issues"\n'
    )


def check_page(description: str, repository: Repository, root: Path) -> list[str]:
    """Render the description as PyPI does, and return its links and pictures. Raise ReleaseError if one is broken."""
    html = markdown.render(description)
    if not html:
        raise ReleaseError("PyPI's renderer makes no page of README.md")

    addresses = []
    for attribute, address in re.findall(r'<(?:a|img)\b[^>]* (href|src)="([^"#][^"]*)"', html):
        if not urlsplit(address).scheme:
            raise ReleaseError(f"the link to {address} in README.md stays relative; write it as [text]({address})")

        base = repository.raw_files_url if attribute == "src" else repository.pages_url
        path = urldefrag(address).url.removeprefix(base)
        if address.startswith(base) and not (root / path).exists():
            raise ReleaseError(f"README.md refers to {path}, which does not exist")
        addresses.append(address)
    return addresses
