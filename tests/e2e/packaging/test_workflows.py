"""Check the GitHub Actions workflows without running them."""

import os
import subprocess

import pytest
import yaml

from tests.support.processes import ROOT
from tests.support.required import actionlint_binary, requires
from tests.support.wait import DEADLINE_S


def test_workflows_pass_actionlint():
    requires("actionlint")
    workflows = sorted((ROOT / ".github" / "workflows").glob("*.yml"))
    assert workflows
    # Otherwise actionlint also runs shellcheck and pyflakes where they are installed, and machines would disagree.
    command = [actionlint_binary(), "-shellcheck=", "-pyflakes=", *workflows]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def read_jobs(workflow):
    return yaml.safe_load((ROOT / ".github" / "workflows" / workflow).read_text())["jobs"]


def list_earlier_jobs(jobs, name):
    needs = jobs[name].get("needs", [])
    for earlier in [needs] if isinstance(needs, str) else needs:
        yield earlier
        yield from list_earlier_jobs(jobs, earlier)


@pytest.mark.parametrize("workflow", ["ci.yml", "long-suites.yml"])
def test_matrix_has_every_shard(workflow):
    job = read_jobs(workflow)["tests"]
    count = int(job["with"]["command"].rpartition("/")[2])
    assert job["strategy"]["matrix"]["shard"] == list(range(1, count + 1))


def test_jobs_that_may_publish_wait_for_all_others_and_have_no_checkout():
    jobs = read_jobs("release.yml")
    publishers = {name for name, job in jobs.items() if "write" in job.get("permissions", {}).values()}
    assert publishers

    for name in publishers:
        assert set(list_earlier_jobs(jobs, name)) >= jobs.keys() - publishers
        assert not [step for step in jobs[name]["steps"] if "checkout" in step.get("uses", "")]


# Images are files here. Each holds its name and architecture, and a list holds the lines of its images.
FAKE_DOCKER = """
docker() {
  case "$1" in
    login) ;;
    load) for loaded in edgewater edgewater-agent; do echo "$loaded $(cat "$3")" > "$loaded"; done ;;
    tag) cp "$2" "${3##*/}" ;;
    push) cp "${2##*/}" "$2" ;;
    buildx) cat "${@:6}" > "$5" ;;
    *) return 1 ;;
  esac
}
"""


@pytest.mark.parametrize(("version", "tags"), [("1.2.3", {"1.2.3", "latest"}), ("1.2.3rc1", {"1.2.3rc1"})])
def test_each_published_tag_lists_both_architectures(tmp_path, version, tags):
    jobs = read_jobs("release.yml")
    for build in jobs["images"]["strategy"]["matrix"]["include"]:
        processor = "arm64" if build["runner"].endswith("-arm") else "amd64"
        (tmp_path / f"images-{build['architecture']}.tar").write_text(processor)
    registry = tmp_path / "ghcr.io" / "owner"
    registry.mkdir(parents=True)

    script = FAKE_DOCKER + jobs["publish-images"]["steps"][-1]["run"]
    variables = {"PATH": os.defpath, "GITHUB_REF_NAME": f"v{version}", "GITHUB_REPOSITORY_OWNER": "Owner"}
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=variables, timeout=DEADLINE_S, check=True)

    for image in ("edgewater", "edgewater-agent"):
        published = {path.name.partition(":")[2]: path.read_text() for path in registry.glob(f"{image}:*")}
        assert {tag for tag, images in published.items() if images == f"{image} amd64\n{image} arm64\n"} == tags
