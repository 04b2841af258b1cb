"""An unchanged `last_seen` is no sign of life."""

import pytest

from tests.support.fakes.mapping_service import open_service

ZIGBEE = 'preset = "zigbee2mqtt"'
FREEZER = "zigbee2mqtt/freezer"


def make_state(service):
    return {"temperature": -18.5, "last_seen": service.clock.time_us() // 1000 + 9_000}


def is_sign_of_life(service, payload):
    seen = service.list_seen()
    assert service.send(FREEZER, payload)
    return service.list_seen() != seen


def test_equal_value_is_a_sign_of_life_unless_its_last_seen_is_unchanged(tmp_path):
    with open_service(tmp_path, ZIGBEE) as service:
        state = make_state(service)
        assert is_sign_of_life(service, state)
        assert not is_sign_of_life(service, state)
        assert not is_sign_of_life(service, [state] * 9)
        assert is_sign_of_life(service, make_state(service))
        for _ in range(2):
            assert is_sign_of_life(service, {"temperature": -18.5})


@pytest.mark.parametrize("is_new", [False, True])
def test_first_last_seen_after_a_restart_counts_only_if_it_is_new(tmp_path, is_new):
    with open_service(tmp_path, ZIGBEE) as service:
        state = make_state(service)
        service.send(FREEZER, state)
        service.service._write_devices()
    with open_service(tmp_path, ZIGBEE, service.clock) as service:
        assert is_sign_of_life(service, make_state(service) if is_new else state) == is_new
