"""What the controller tells users about a device's progress and their next step."""

import pytest

from edgewater.errors import RejectError
from edgewater.protocol.deployments import DOWNLOADING, DeploymentReport
from edgewater_server.fleet.controller import changes, views
from edgewater_server.fleet.controller.api_types import RollbackRequest
from tests.support.fakes.controlled_fleet import NAME


@pytest.mark.parametrize(("size", "detail"), [(9, "has downloaded 9 of 10 bytes"), (10, "is unpacking the release")])
def test_finished_download_is_shown_as_unpacking(size, detail):
    report = DeploymentReport(NAME, 1, DOWNLOADING, downloaded_bytes=size, total_bytes=10)
    assert views._describe_progress(report) == ("updating", detail)


def test_rollback_of_the_first_revision_names_the_whole_command_for_removal(fleet):
    fleet.deploy("v1", to="all", now=True)
    with pytest.raises(RejectError, match=f"edgewater deployments remove {NAME} --from all$"):
        changes.roll_back(fleet.state, NAME, "anna", RollbackRequest())
