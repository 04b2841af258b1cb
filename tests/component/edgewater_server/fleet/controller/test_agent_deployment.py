"""The deployment of the agent itself, which only devices that have opted in may get."""

import pytest
from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater.protocol.deployments import AGENT_DEPLOYMENT, identify_certificate
from edgewater_server.fleet.controller import changes, views
from edgewater_server.fleet.controller.api_types import ConfigRequest
from tests.support.fakes.controlled_fleet import ControlledFleet, ScriptedDevice


def opt_in(fleet: ControlledFleet, device: ScriptedDevice) -> None:
    """Send one complete report that accepts upgrades. The device's later reports are short."""
    report = replace(device.build_report(), certificate_id=identify_certificate(device.certificate))
    fleet.send(device, replace(report, accepts_upgrades=True))
    device.build_report = lambda: replace(
        ScriptedDevice.build_report(device), certificate="", certificate_id=report.certificate_id
    )
    fleet.run()


def get_states(fleet: ControlledFleet) -> dict[str, str]:
    rows = views.list_device_states(fleet.state, fleet.state.deployments[AGENT_DEPLOYMENT])
    assert all("--accept-upgrades" in row.detail for row in rows if row.state == "not accepting")
    return {row.device: row.state for row in rows}


def test_bundle_goes_only_to_devices_that_accept_upgrades(fleet: ControlledFleet) -> None:
    others = list(fleet.devices.values())
    opt_in(fleet, fleet.add("new"))
    result = fleet.deploy("bundle", AGENT_DEPLOYMENT, to="all", is_agent=True)
    assert [device.device for device in result.devices if device.accepts] == ["new"]
    assert get_states(fleet) == {"new": "trial"} | {device.name: "not accepting" for device in others}
    new = fleet.devices["new"]
    new.reports[AGENT_DEPLOYMENT] = replace(new.reports[AGENT_DEPLOYMENT], state="running", current_revision=1)
    fleet.report(new)
    fleet.run()
    assert fleet.state.deployments[AGENT_DEPLOYMENT].newest.rollout.state == "complete"
    assert [device.desired for device in others] == [{}] * 3
    opt_in(fleet, others[0])
    assert get_states(fleet)[others[0].name] == "trial"


def test_agent_takes_neither_functions_nor_values_and_never_skips_its_stages(fleet: ControlledFleet) -> None:
    with pytest.raises(RejectError, match="takes bundles"):
        fleet.deploy("function", AGENT_DEPLOYMENT, to="all")
    with pytest.raises(RejectError, match="takes bundles"):
        fleet.deploy("bundle", to="all", is_agent=True)
    with pytest.raises(RejectError, match="leave out --now"):
        fleet.deploy("bundle", AGENT_DEPLOYMENT, to="all", is_agent=True, now=True)
    with pytest.raises(RejectError, match="takes no values"):
        changes.configure(fleet.state, AGENT_DEPLOYMENT, "anna", ConfigRequest(values={"limit": 1}))
    assert fleet.state.deployments == {}
