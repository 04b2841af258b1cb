// The button that downloads readings, a chart or a panel in a time range.

import { loadOnDemand } from "./on_demand.js";
import { html, useState } from "./preact.js";
import { Button } from "./widgets.js";

/** @typedef {{ name: string, params: Record<string, string> }} Content What a file has, and how it is asked for. */

/** @type {Content} */
export const READINGS = { name: "All readings of the chosen devices", params: {} };
const DownloadDialog = loadOnDemand("The dialog", async () => (await import("./download_dialog.js")).DownloadDialog);

/**
 * @typedef {object} Subject
 * @property {import("./time_range.js").TimeRange} range
 * @property {Record<string, string>} selection At most one of `device`, `site` and `devices` is not empty.
 * @property {string} label The selection in words.
 * @property {Content[]} contents The first is chosen at the start.
 */

/** @param {Subject} subject */
export function DownloadButton(subject) {
  const [isOpen, setOpen] = useState(false);
  return html`
    <${Button} id="download" aria-haspopup="dialog" onClick=${() => setOpen(true)}>Download<//>
    ${isOpen && html`<${DownloadDialog} ...${subject} onClose=${() => setOpen(false)} />`}
  `;
}
