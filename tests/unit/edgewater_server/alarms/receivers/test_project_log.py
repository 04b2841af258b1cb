"""Test which log a Kafka receiver without a server uses."""

import pytest

from edgewater.errors import StopError
from edgewater_server.alarms.receivers.project_log import find_project_log
from tests.support.services.receivers import load_receiver


def test_external_log_is_used_with_its_login_which_the_receiver_does_not_hold(tmp_path):
    client = '[kafka_client]\nbootstrap_servers = "127.0.0.1:1"\nsasl_username = "anna"\nsasl_password = "hush"'
    receiver = load_receiver(tmp_path, f'kafka = "alarms"\n{client}')

    log = find_project_log(receiver.project)

    assert (log.bootstrap_servers, log.protocol, log.read_password()) == ("127.0.0.1:1", "SASL_SSL", "hush")
    assert "hush" not in repr(receiver)


def test_project_without_a_log_is_an_error_and_no_default_port_is_tried(tmp_path):
    with pytest.raises(StopError, match="the project has no log that runs"):
        find_project_log(load_receiver(tmp_path, 'kafka = "alarms"').project)
