"""Test what `mapping learn` samples from a real broker."""

import asyncio
import time
from pathlib import Path

import pytest

from edgewater.errors import StopError
from stream_jobs.ingest.mappings.learning import message_sampler
from tests.support.fakes.journaling_broker import run_broker
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient


def test_only_live_messages_have_a_time_of_arrival(mosquitto: Mosquitto, monkeypatch: pytest.MonkeyPatch) -> None:
    sample = message_sampler.MessageSample()
    monkeypatch.setattr(message_sampler, "MessageSample", lambda: sample)
    started_us = time.time_ns() // 1000

    with MqttClient(mosquitto.host, mosquitto.port, "devices") as client:
        client.publish("hut/temperature", b"old", retain=True)

        def publish_until_sampled() -> bool:
            # The retained message shows that the subscription exists.
            if len(sample.list_messages()) == 1:
                client.publish("hut/temperature", b"new", retain=True)
            return len(sample.list_messages()) > 1

        message_sampler.sample_broker(mosquitto.url, "hut/#", 60, publish_until_sampled)

    ((message, arrival_us),) = sample.collect_arrivals_us().items()
    assert message.payload == b"new"
    assert started_us <= arrival_us <= time.time_ns() // 1000


def test_refused_filter_ends_the_sample_at_once_and_advises_a_narrower_one(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with run_broker(tmp_path, "") as broker:
            url = f"mqtt://127.0.0.1:{broker.port}"
            await asyncio.to_thread(message_sampler.sample_broker, url, "$share/all/#", 3600, lambda: False)

    with pytest.raises(StopError, match=r"refuses the subscription to \$share/all/#; give --topic a narrower filter"):
        asyncio.run(scenario())
