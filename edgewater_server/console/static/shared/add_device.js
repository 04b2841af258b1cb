// How to get the line that adds a device. The console never shows the line itself, because its token is a secret.

import { Command, quoteForShell } from "./commands.js";
import { html } from "./preact.js";
import { status } from "./status.js";
import { useStore } from "./store.js";

export function AddDevice() {
  useStore(status);
  const directory = status.value.overview?.directory ?? "edgewater-data";
  const option = directory === "edgewater-data" ? "" : ` --ca ${quoteForShell(`${directory}/ca`)}`;
  return html`
    <p>On the server, while it runs with <code>--host 0.0.0.0</code>, this prints one line:</p>
    <${Command} text="edgewater enroll${option}" />
    <p>
      Paste that line on a 64-bit Debian or Raspberry Pi OS. It installs an agent that accepts deployments and
      upgrades.
    </p>
  `;
}
