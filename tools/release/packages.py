"""Build the packages from a copy of the checkout, and install and run them as a user would."""

import os
import shutil
import subprocess
import sys
import tempfile
import zipfile
from importlib import metadata
from pathlib import Path

from tests.repository.sources import PACKAGES, ROOT, project_files, relative
from tests.support.wait import DEADLINE_S

from .errors import ReleaseError
from .package_page import Repository, format_project_urls, rewrite_readme

_STEP_TIMEOUT_S = 15 * DEADLINE_S


def _run(*command: str | Path, cwd: Path) -> str:
    """Return the output of a command, which gets no variable that could lead it to the checkout."""
    prefixes = ("PYTHON", "EDGEWATER_", "GIT_")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}

    result = subprocess.run(
        command,
        cwd=cwd,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=_STEP_TIMEOUT_S,
        check=False,
    )
    if result.returncode != 0:
        line = " ".join(map(str, command))
        raise ReleaseError(f"{line} ended with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def copy_checkout(source: Path) -> None:
    """Make `source` a Git repository whose only commit has the checkout's files, with any uncommitted changes."""
    for file in project_files():
        copy = source / relative(file)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copy)

    git = ("git", "-c", "user.name=rehearsal", "-c", "user.email=", "-c", "commit.gpgsign=false")
    _run(*git, "init", cwd=source)
    _run(*git, "add", "--force", ".", cwd=source)
    _run(*git, "commit", "--quiet", "--message=Rehearse a release", cwd=source)


def build_packages(source: Path, repository: Repository) -> tuple[Path, Path]:
    """Write the repository's address into the copy `source`, and return the wheel and the sdist built from it."""
    readme = source / "README.md"
    readme.write_text(rewrite_readme(readme.read_text("utf-8"), repository), "utf-8")
    with (source / "pyproject.toml").open("a", encoding="utf-8") as file:
        file.write(format_project_urls(repository))

    _run(sys.executable, "-P", "-m", "build", "--no-isolation", cwd=source)
    (wheel,) = source.glob("dist/*.whl")
    (sdist,) = source.glob("dist/*.tar.gz")
    return wheel, sdist


def read_description(wheel: Path) -> str:
    """Return the text that an index shows for the wheel."""
    with zipfile.ZipFile(wheel) as archive:
        (name,) = (name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        return archive.read(name).decode().partition("\n\n")[2]


def _check_installed_files(site_packages: Path) -> None:
    """Look for every file of the packages, since the demo uses only some, and for the licences."""
    (dist_info,) = site_packages.glob("edgewater-*.dist-info")
    licences = metadata.Distribution.at(dist_info).metadata.get_all("License-File") or []
    expected = [dist_info / "licenses" / name for name in {"LICENSE", "THIRD_PARTY_NOTICES.md", *licences}]
    shipped = [file for file in project_files() if file.relative_to(ROOT).parts[0] in PACKAGES]
    expected += [site_packages / relative(file) for file in shipped]

    missing = [str(path.relative_to(site_packages)) for path in expected if not path.is_file()]
    if missing:
        raise ReleaseError(f"the installation lacks {', '.join(missing)}; see what pyproject.toml includes")


def install_and_run_demo(url: str) -> str:
    """Install the package at `url` into a new environment, and return the output of its demo."""
    with tempfile.TemporaryDirectory(prefix="edgewater-user-") as name:
        folder = Path(name)
        _run(sys.executable, "-P", "-m", "venv", "--without-pip", "venv", cwd=folder)
        # Users have no lock file, so pip chooses the dependencies' versions here too.
        pip = (sys.executable, "-P", "-m", "pip", "--python", "venv")
        _run(*pip, "install", "--no-compile", f"edgewater[all] @ {url}", cwd=folder)

        (site_packages,) = folder.glob("venv/lib/python3*/site-packages")
        _check_installed_files(site_packages)

        return _run(folder / "venv/bin/edgewater", "demo", "--seconds", "5", "--dir", "data", cwd=folder)
