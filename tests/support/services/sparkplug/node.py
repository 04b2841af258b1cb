"""Run aiospb's edge node plant/gateway with the device pump: `python node.py HOST PORT`.

Each line of standard input is a number to publish as the pump's `level`, and negated as its `offset`. Every birth swaps
the aliases of the two metrics.
"""

import asyncio
import sys
import time

from aiospb.infra.encoding import JsonPayloadEncoder, ProtobufPayloadEncoder
from aiospb.infra.paho import MQTTConfig, PahoMQTTClient
from aiospb.messages import Event, Message, NodeMessageSession
from aiospb.shared import DataType, DeviceKey, Metric

NODE, PUMP = DeviceKey("plant/gateway"), DeviceKey("plant/gateway/pump")
DATATYPES = {"level": DataType.Double, "offset": DataType.Int16}


async def main(host: str, port: str) -> None:
    client = PahoMQTTClient("gateway", MQTTConfig(host, int(port)))
    session = NodeMessageSession(NODE, client, ProtobufPayloadEncoder(), JsonPayloadEncoder())
    aliases = {"level": 1, "offset": 2}

    def make_metric(name: str, value: int | None, *, is_named: bool) -> Metric:
        return Metric(time.time_ns() // 10**6, value, DATATYPES[name], aliases[name], name if is_named else "")

    async def publish_births() -> None:
        aliases.update(level=aliases["offset"], offset=aliases["level"])
        await session.publish(Message(Event.NODE_IS_BORN, NODE, []))
        metrics = [make_metric(name, None, is_named=True) for name in aliases]
        await session.publish(Message(Event.DEVICE_IS_BORN, PUMP, metrics))

    async def obey_commands() -> None:
        async for command in session.subscribe():
            if [(metric.name, metric.value) for metric in command.metrics] == [("Node Control/Rebirth", True)]:
                await publish_births()

    await session.establish()
    await publish_births()
    commands = asyncio.create_task(obey_commands())
    while line := await asyncio.to_thread(sys.stdin.readline):
        metrics = [make_metric("level", int(line), is_named=False), make_metric("offset", -int(line), is_named=False)]
        await session.publish(Message(Event.DEVICE_DATA_HAS_CHANGED, PUMP, metrics))
    commands.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
