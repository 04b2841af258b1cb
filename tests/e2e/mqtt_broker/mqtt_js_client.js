// Usage: node mqtt_js_client.js PORT default|5 subscribe FILTER
//        node mqtt_js_client.js PORT default|5 publish TOPIC PAYLOAD...
import process from "node:process";
import mqtt from "mqtt";

const [port, version, action, topic, ...payloads] = process.argv.slice(2);
const options = version === "5" ? { protocolVersion: 5 } : {};
const client = await mqtt.connectAsync(`mqtt://127.0.0.1:${port}`, options);

function printMessage(messageTopic, payload, packet) {
  const pairs = Object.entries(packet.properties?.userProperties ?? {});
  const properties = pairs.map((pair) => pair.join(":"));
  console.log(`${messageTopic}|${payload}|${properties.join(" ")}`);
}

if (action === "subscribe") {
  client.on("message", printMessage);
  await client.subscribeAsync(topic, { qos: 2 });
} else {
  const properties = version === "5" ? { userProperties: { unit: "bar" } } : undefined;
  for (const qos of [0, 1, 2]) {
    await Promise.all(payloads.map((payload) => client.publishAsync(`${topic}/${qos}`, payload, { qos, properties })));
  }
  await client.endAsync();
}
