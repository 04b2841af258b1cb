// The first step for a user whose sensor already publishes, although no mapping stores its messages.

import { Command, quoteForShell } from "../../shared/commands.js";
import { html } from "../../shared/preact.js";
import { Table } from "../../shared/table.js";
import { safeText } from "../../shared/text.js";

/** @type {import("../../shared/table.js").Column<Api.UnreadTopic>[]} */
const COLUMNS = [
  { heading: "Topic", slot: "top-left", cell: ({ topic }) => safeText(topic) },
  {
    heading: "Details",
    slot: "below",
    cell: ({ sender, mapping }) => safeText(mapping ? `Mapping ${mapping} takes nothing from it` : `Sent by ${sender}`),
  },
];

/** @param {{ topics: Api.UnreadTopic[] }} props */
export function UnreadTopics({ topics }) {
  const brokers = [...new Set(topics.map(({ broker }) => broker))];
  return html`
    <section id="unread-topics">
      <h2>Topics that are not stored</h2>
      <p class="soft">A mapping turns MQTT messages into readings. This command listens, and proposes one:</p>
      ${brokers.map((broker) => html`<${Command} text="edgewater mapping learn --mqtt ${quoteForShell(broker)}" />`)}
      <${Table} label="Topics that are not stored" columns=${COLUMNS} rows=${topics} />
    </section>
  `;
}
