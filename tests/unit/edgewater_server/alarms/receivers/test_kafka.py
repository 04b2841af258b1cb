"""The reasons of a Kafka receiver are stored in the lake, so they leave out its address."""

from types import SimpleNamespace
from unittest import mock

import pytest

from edgewater.errors import StopError
from edgewater_server.alarms.receivers import kafka
from stream_jobs.kafka_client.kafka_python import translate_error

RECEIVER = SimpleNamespace(server="a secret", user="", password="", sasl="PLAIN", tls=False, identity="", ca_file="")


def test_invalid_server_is_not_quoted():
    with pytest.raises(StopError, match=r"^the server is not host:port,\.\.\.$"):
        kafka.connect(RECEIVER)


def test_failed_request_is_reported_without_the_advice_about_the_log(monkeypatch):
    failure = translate_error(OSError("reset"), "connecting to Kafka at plant.example:9092")
    monkeypatch.setattr(kafka, "create_client", mock.Mock(side_effect=failure))

    with pytest.raises(StopError, match=r"^connecting to Kafka: OSError reset$"):
        kafka.connect(RECEIVER)
