// The dialog that downloads readings, a chart or a panel in a time range.

import { downloadAttachment } from "./api.js";
import { settle } from "./hooks.js";
import { html, useState } from "./preact.js";
import { describeRange, resolveNow } from "./range_picker.js";
import { READINGS } from "./readings_download.js";
import { safeText } from "./text.js";
import { zone } from "./time.js";
import { Button, Dialog, ErrorNotice, GuardedButton, handleValue, Warnings } from "./widgets.js";

/** @import { ApiError } from "./api.js" */
/** @import { Subject } from "./readings_download.js" */

const TOO_LARGE = "This is too large for a workbook. Download it as CSV, or choose a shorter period or fewer devices.";

/** @param {Subject & { onClose: () => void }} props */
export function DownloadDialog({ range, selection, label, contents, onClose }) {
  const [chosen, setChosen] = useState("0");
  const content = contents[Number(chosen)] ?? contents[0];
  const [isBusy, setBusy] = useState(false);
  const [note, setNote] = useState("");
  const [error, setError] = useState(/** @type {ApiError | undefined} */ (undefined));
  const needsCsv = error?.needs === "csv";

  const save = async (/** @type {string} */ format) => {
    const params = Object.entries({ format, ...resolveNow(range), ...selection, ...content.params, zone });
    // An empty selection is sent too, because it overrides that of a dashboard.
    const given = params.filter(([key, value]) => value !== "" || key in selection);
    setBusy(true);
    const outcome = await settle(downloadAttachment("download", [...given, ["spreadsheet", "1"]]));
    setBusy(false);
    setError(outcome.error);
    setNote(outcome.data ?? "");
    if (!outcome.error && !outcome.data) {
      onClose();
    }
  };

  const choose = (/** @type {string} */ index) => {
    setChosen(index);
    setError(undefined);
    setNote("");
  };
  const contentChoice = html`
    <label class="field">
      <span>Data</span>
      <select value=${chosen} onChange=${handleValue(choose)}>
        ${contents.map(({ name }, index) => html`<option value=${index}>${name}</option>`)}
      </select>
    </label>
  `;
  return html`
    <${Dialog} id="downloading" class="sheet" aria-label="Download" onClose=${onClose}>
      <div class="fields">
        <h2>${contents.length > 1 || content !== READINGS ? "Download" : "Download readings"}</h2>
        <p>${safeText(label)}<br /><span class="soft">${describeRange(range)}</span></p>
        ${contents.length > 1 && contentChoice}
        <${ErrorNotice} error=${needsCsv ? new Error(TOO_LARGE) : error} />
        <${Warnings} sentences=${note ? [`The file is saved. ${note}`] : []} />
        <div class="bar">
          <${GuardedButton} class=${needsCsv ? "" : "main"} isPossible=${!isBusy} onClick=${() => save("xlsx")}>
            Excel workbook
          <//>
          <${GuardedButton} class=${needsCsv ? "main" : ""} isPossible=${!isBusy} onClick=${() => save("csv")}>CSV<//>
          <${Button} class="end" onClick=${onClose}>Close<//>
        </div>
      </div>
    <//>
  `;
}
