"""Build the wheel and the sdist, check their page, and run the demo from each of them and from a Git URL.

`make rehearse-release` runs this without options. The release workflow passes all three, and publishes the output.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import textwrap
import tomllib
from pathlib import Path

from tests.repository.sources import ROOT

from .errors import ReleaseError
from .package_page import Repository, check_page
from .packages import build_packages, copy_checkout, install_and_run_demo, read_description
from .tags import check_tag

_PLACEHOLDER_URL = "https://repository.invalid"


def rehearse(repository: Repository, output: Path | None) -> None:
    """Build and test the packages. Copy them to `output` only if they pass."""
    with tempfile.TemporaryDirectory(prefix="edgewater-release-") as name:
        source = Path(name)
        copy_checkout(source)
        wheel, sdist = build_packages(source, repository)

        addresses = check_page(read_description(wheel), repository, source)
        print(f"The package's page has {len(addresses)} links and pictures, and none is relative.")

        for url in (wheel.as_uri(), sdist.as_uri(), f"git+{source.as_uri()}"):
            print(f"Installing {url} and running its demo:", flush=True)
            print(textwrap.indent(install_and_run_demo(url), "    "))

        if output is not None:
            output.mkdir(parents=True, exist_ok=True)
            shutil.copy(wheel, output)
            shutil.copy(sdist, output)


def main(words: list[str]) -> int:
    """Return 0 if the packages are fit to publish."""
    parser = argparse.ArgumentParser(prog="python -m tools.release", description=__doc__)
    parser.add_argument("--tag", help="the release's tag, which must match the version and the changelog")
    parser.add_argument("--repository", metavar="URL", help="the repository on GitHub to which the page links")
    parser.add_argument("--output", type=Path, metavar="FOLDER", help="keep the tested packages in this folder")
    options = parser.parse_args(words)
    if options.output and not (options.tag and options.repository):
        parser.error("--output needs --tag and --repository, without which the page's links lead nowhere")

    version = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
    repository = Repository(options.repository or _PLACEHOLDER_URL, f"v{version}")
    try:
        if options.tag is not None:
            check_tag(options.tag, version, (ROOT / "CHANGELOG.md").read_text("utf-8"))
        rehearse(repository, options.output)
    except (ReleaseError, subprocess.TimeoutExpired) as error:
        print(f"release: {error}", file=sys.stderr)
        return 1

    print(f"The demo of {version} has passed from the wheel, the sdist and a Git URL. Nothing was published.")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
