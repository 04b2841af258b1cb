"""Run the release workflow's tests of the images, so that a tag is not the first to try them."""

import shlex

import pytest
import yaml

from tests.support.processes import ROOT
from tests.support.services.container_images import agent_image, server_image
from tests.support.services.containers import Podman

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]


def test_images_pass_the_commands_of_the_release_workflow(podman: Podman) -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
    (script,) = (step["run"] for step in workflow["jobs"]["images"]["steps"] if step.get("name") == "Test the images")
    images = {"edgewater": server_image(), "edgewater-agent": agent_image()}

    for line in script.splitlines():
        program, *words = shlex.split(line)
        assert program == "docker"
        podman.run(*(images.get(word, word) for word in words))
