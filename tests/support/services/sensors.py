"""Sensors without an agent. The messages that the broker has acknowledged to them are the oracle for the lake."""

import threading
import time
from collections import defaultdict

import paho.mqtt.client as paho

import lake
from tests.support.wait import DEADLINE_S, until

MAPPING = '[[mappings]]\nname = "sensors"\npreset = "number"\n'
_MESSAGES_MAX = 20_000


class Sensor:
    """A paho client that publishes 0, 1, 2 and so on, and repeats each number until it is acknowledged."""

    def __init__(self, port, name, qos, protocol):
        self.name = name
        self._qos = qos
        self._sent = []
        self._acknowledged_at_us = {}
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, protocol=protocol)
        self.client.on_publish = self._on_publish
        self.client.reconnect_delay_set(0.1, 0.2)
        self.client.connect("127.0.0.1", port)
        self.client.loop_start()

    def _on_publish(self, _client, _data, message_id, reason, _properties):
        if not reason.is_failure:
            self._acknowledged_at_us[message_id] = time.time_ns() // 1000

    def publish(self):
        sent_at_us = time.time_ns() // 1000
        message = self.client.publish(f"sensors/{self.name}/count", str(len(self._sent)), self._qos)
        self._sent.append((message.mid, sent_at_us))

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()

    def list_acknowledged(self):
        """Return the times between which each acknowledged number has reached the broker."""
        return {
            number: (sent_at_us, self._acknowledged_at_us[message_id])
            for number, (message_id, sent_at_us) in enumerate(list(self._sent))
            if message_id in self._acknowledged_at_us
        }


class Sensors:
    """One sensor for each of QoS 1 and 2 with each version of MQTT. They publish for as long as the block runs."""

    def __init__(self, port):
        self.sensors = [
            Sensor(port, f"qos{qos}-level{int(protocol)}", qos, protocol)
            for qos in (1, 2)
            for protocol in (paho.MQTTv311, paho.MQTTv5)
        ]
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._publish)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stopping.set()
        self._thread.join()
        for sensor in self.sensors:
            sensor.close()

    def _publish(self):
        for _ in range(_MESSAGES_MAX):
            if self._stopping.wait(0.05):
                return
            for sensor in self.sensors:
                sensor.publish()

    def wait_for_acknowledgements(self):
        """Wait until each sensor has had a few more."""
        targets = {sensor: len(sensor.list_acknowledged()) + 5 for sensor in self.sensors}
        until(lambda: all(len(sensor.list_acknowledged()) >= targets[sensor] for sensor in targets), what="PUBACKs")

    def assert_stored(self, directory):
        """Wait until the lake has each message that is acknowledged by now, and check its time.

        Return the number of messages that sensors have resent. Each of those has a time of arrival of its own.
        """
        self.wait_for_acknowledgements()
        expected = {
            (sensor.name, number): period
            for sensor in self.sensors
            for number, period in sensor.list_acknowledged().items()
        }
        stored = defaultdict(list)

        def has_all(data_lake):
            stored.clear()
            if "readings" in data_lake.snapshot().tables:
                for row in data_lake.query("SELECT device, value, epoch_us(ts) AS ts FROM readings").dicts():
                    stored[row["device"], row["value"]].append(row["ts"])
            return expected.keys() <= stored.keys()

        with lake.open(directory) as data_lake:
            try:
                until(lambda: has_all(data_lake), 2 * DEADLINE_S, "the acknowledged messages", poll_s=0.1)
            finally:
                print(f"{len(expected.keys() - stored.keys())} of {len(expected)} acknowledged messages are missing")

        for key, (sent_at_us, acknowledged_at_us) in expected.items():
            assert sent_at_us <= min(stored[key]) <= acknowledged_at_us, f"{key} lacks its time of arrival"
        doubled = [key for key, times_us in stored.items() if len(set(times_us)) < len(times_us)]
        assert not doubled, f"{len(doubled)} messages that arrived once are stored twice: {doubled[:10]}"
        return sum(len(stored[key]) - 1 for key in expected)
