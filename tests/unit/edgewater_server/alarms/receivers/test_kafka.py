"""The reasons of a Kafka receiver are stored in the lake, so they leave out its address."""

from types import SimpleNamespace
from unittest import mock

import pytest

from edgewater.errors import StopError
from edgewater_server.alarms.receivers import kafka
from edgewater_server.alarms.receivers.failures import UnconfirmedError
from stream_jobs.kafka.client.kafka_python import kafka_errors, translate_error
from tests.support.services.receivers import load_receiver, message, send

RECEIVER = SimpleNamespace(
    folder="", server="a secret", user="", password="", sasl="PLAIN", tls=False, identity="", ca_file="", project=None
)


def test_invalid_server_is_not_quoted():
    with pytest.raises(StopError, match=r"^the server is not host:port,\.\.\.$"):
        kafka.connect(RECEIVER)


def test_failed_request_is_reported_without_the_advice_about_the_log(monkeypatch):
    failure = translate_error(OSError("reset"), "connecting to Kafka at plant.example:9092")
    monkeypatch.setattr(kafka, "create_client", mock.Mock(side_effect=failure))

    with pytest.raises(StopError, match=r"^connecting to Kafka: OSError reset$"):
        kafka.connect(RECEIVER)


def test_timeout_leaves_a_message_unconfirmed_only_after_it_was_sent(tmp_path, monkeypatch):
    receiver = load_receiver(tmp_path, 'kafka = "alarms"\nserver = "127.0.0.1:9092"')
    producer = mock.Mock()
    monkeypatch.setattr(kafka, "connect", lambda _: producer)

    producer.send.return_value.get.side_effect = kafka_errors.KafkaTimeoutError()
    with pytest.raises(UnconfirmedError):
        send(receiver, message())

    producer.send.side_effect = kafka_errors.KafkaTimeoutError()
    with pytest.raises(StopError, match="which must exist"):
        send(receiver, message())
