"""Check that .gitattributes protects every file from Git's conversion of line endings."""

import os
import subprocess

from tests.repository.sources import ROOT, project_files, relative


def test_commit_and_checkout_with_autocrlf_keep_the_bytes_of_every_file(tmp_path):
    """The files pass through a new repository, so this also works in a tree without .git and sees uncommitted files."""
    names = [relative(path) for path in project_files()]
    assert "deploy/Dockerfile" in names
    repository = tmp_path / "repository.git"
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    # The user's Git settings must not decide the result, and a hook's GIT_INDEX_FILE must not be written to.
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_ATTR_NOSYSTEM": "1"}

    def run_git(work_tree, *arguments, stdin=b""):
        settings = ["-c", "core.autocrlf=true", "-c", "core.safecrlf=false", "-c", "core.compression=0"]
        command = ["git", *settings, f"--git-dir={repository}", f"--work-tree={work_tree}", *arguments]
        subprocess.run(command, cwd=work_tree, env=environment, input=stdin, check=True)

    run_git(checkout, "init", "--quiet")
    run_git(ROOT, "update-index", "--add", "-z", "--stdin", stdin=b"".join(os.fsencode(name) + b"\0" for name in names))
    run_git(checkout, "checkout-index", "--all")

    converted = [name for name in names if (checkout / name).read_bytes() != (ROOT / name).read_bytes()]
    assert not converted, "save these files with LF, or mark them as -text in .gitattributes"
