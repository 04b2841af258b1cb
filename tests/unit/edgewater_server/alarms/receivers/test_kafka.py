"""The reasons of a Kafka receiver are stored in the lake, so they leave out its address."""

from types import SimpleNamespace
from unittest import mock

import pytest

from edgewater.errors import StopError
from edgewater_server.alarms.receivers import kafka, kafka_rows
from edgewater_server.alarms.receivers.failures import UnconfirmedError
from edgewater_server.alarms.receivers.notification import SENT, Outcome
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


def connect_to_mock(monkeypatch, *results):
    """Return a producer that answers its records with `results`, where None is a success."""
    futures = [SimpleNamespace(add_both=lambda report, result=result: report(result)) for result in results]
    producer = mock.Mock(_accumulator=SimpleNamespace(config={"linger_ms": 0}, _batches={}))
    producer.partitions_for.return_value = {0}
    producer.send.side_effect = futures
    monkeypatch.setattr(kafka_rows, "connect", mock.Mock(return_value=producer))
    return producer


def test_timeout_leaves_a_message_unconfirmed_only_after_it_was_sent(tmp_path, monkeypatch):
    receiver = load_receiver(tmp_path, 'kafka = "alarms"\nserver = "127.0.0.1:9092"')
    producer = connect_to_mock(monkeypatch, kafka_errors.KafkaTimeoutError())

    with pytest.raises(UnconfirmedError):
        send(receiver, message())

    producer.partitions_for.side_effect = kafka_errors.KafkaTimeoutError()
    with pytest.raises(StopError, match="which must exist"):
        send(receiver, message())


def test_refused_message_does_not_stop_those_of_other_devices(tmp_path, monkeypatch):
    receiver = load_receiver(tmp_path, 'kafka = "alarms.{device}"\nserver = "127.0.0.1:9092"')
    errors = [kafka_errors.MessageSizeTooLargeError(), kafka_errors.TopicAuthorizationFailedError()]
    connect_to_mock(monkeypatch, *errors, None)

    assert send(receiver, *(message(device=device) for device in "aba")) == [
        Outcome("too large for the topic alarms.a", is_refusal=True),
        Outcome(
            "cannot write to the topic alarms.b, which must exist (TopicAuthorizationFailedError)", is_refusal=True
        ),
        SENT,
    ]
    assert kafka_rows.connect.call_count == 3  # A producer repeats an error for all further records.


def test_row_of_a_record_without_a_key_leaves_without_one(tmp_path, monkeypatch):
    receiver = load_receiver(tmp_path, 'kafka = "alarms"\nserver = "127.0.0.1:9092"')
    producer = connect_to_mock(monkeypatch, None, None)

    assert send(receiver, message(device="k--"), message(device="k--k--")) == [SENT, SENT]
    assert [call.args[2] for call in producer.send.call_args_list] == [None, b"k--"]
