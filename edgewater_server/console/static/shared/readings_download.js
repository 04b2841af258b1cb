// The button and the dialog that download the readings of a time range.

import { downloadAttachment } from "./api.js";
import { Button, Dialog, ErrorNotice, GuardedButton, handleValue, Warnings } from "./controls.js";
import { settle } from "./hooks.js";
import { html, useState } from "./preact.js";
import { describeRange, resolveNow } from "./range_picker.js";
import { safeText } from "./text.js";
import { zone } from "./time.js";

/**
 * @typedef {object} Subject
 * @property {import("./time_range.js").TimeRange} range
 * @property {Record<string, string>} selection At most one of `device`, `site` and `devices` is not empty.
 * @property {string} label The selection in words.
 * @property {string[]} [streams] The tables that are offered beside the readings.
 */

/** @param {Subject & { onClose: () => void }} props */
function DownloadDialog({ range, selection, label, streams = [], onClose }) {
  const [stream, setStream] = useState("");
  const [isBusy, setBusy] = useState(false);
  const [note, setNote] = useState("");
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));

  const save = async (/** @type {string} */ format) => {
    const params = Object.entries({ format, ...resolveNow(range), ...selection, stream, zone });
    const given = params.filter(([, value]) => value !== "");
    setBusy(true);
    const outcome = await settle(downloadAttachment("download", given));
    setBusy(false);
    setError(outcome.error);
    setNote(outcome.data ?? "");
    if (!outcome.error && !outcome.data) {
      onClose();
    }
  };

  const streamChoice = html`
    <label class="field">
      <span>Table</span>
      <select value=${stream} onChange=${handleValue(setStream)}>
        ${["", ...streams].map((name) => html`<option value=${name}>${name || "Readings"}</option>`)}
      </select>
    </label>
  `;
  return html`
    <${Dialog} id="downloading" class="sheet" aria-label="Download readings" onClose=${onClose}>
      <div class="fields">
        <h2>Download readings</h2>
        <p>${safeText(label)}<br /><span class="soft">${describeRange(range)}</span></p>
        ${streams.length > 0 && streamChoice}
        <${ErrorNotice} error=${error} />
        <${Warnings} sentences=${note ? [`The file is saved. ${note}`] : []} />
        <div class="bar">
          <${GuardedButton} class="main" isPossible=${!isBusy} onClick=${() => save("xlsx")}>Excel workbook<//>
          <${GuardedButton} isPossible=${!isBusy} onClick=${() => save("csv")}>CSV<//>
          <${Button} class="end" onClick=${onClose}>Close<//>
        </div>
      </div>
    <//>
  `;
}

/** @param {Subject} subject */
export function DownloadButton(subject) {
  const [isOpen, setOpen] = useState(false);
  return html`
    <${Button} id="download" aria-haspopup="dialog" onClick=${() => setOpen(true)}>Download<//>
    ${isOpen && html`<${DownloadDialog} ...${subject} onClose=${() => setOpen(false)} />`}
  `;
}
