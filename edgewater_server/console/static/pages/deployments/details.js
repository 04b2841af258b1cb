// The devices and the history of a deployment, which are loaded only while they are unfolded.

import { get } from "../../shared/api.js";
import { quoteForShell, StackCommand } from "../../shared/commands.js";
import { useRequest } from "../../shared/hooks.js";
import { formatFixed } from "../../shared/numbers.js";
import { html, useState } from "../../shared/preact.js";
import { RevisionsTable } from "../../shared/revisions.js";
import { Table } from "../../shared/table.js";
import { deviceLink, moment, onPhone, safeText, soft } from "../../shared/text.js";
import { ErrorNotice } from "../../shared/widgets.js";

/** @import { Column } from "../../shared/table.js" */

export const REFRESH_S = 2;

/**
 * @param {string} verb
 * @param {string} name
 */
export function buildCommand(verb, name) {
  return `edgewater deployments ${verb} ${quoteForShell(name)}`;
}

/** @param {Api.Revision} revision */
function outcomeCell({ state, reason, failure }) {
  const explanation = reason && soft([": ", safeText([reason, failure].filter(Boolean).join("; "))]);
  return html`<span class=${state === "rolled back" ? "bad" : ""}>${state}</span>${explanation}`;
}

/** @type {Column<Api.DeviceDeployment>} */
const DEVICE_COLUMN = { heading: "Device", cell: (item) => deviceLink(item.device) };

/** @type {Column<Api.Revision>[]} */
const HISTORY_COLUMNS = [
  { heading: "Revision", isShort: true, cell: (entry) => entry.revision },
  { heading: "When", slot: "top-right", isShort: true, cell: (entry) => moment(entry.at) },
  { heading: "By", slot: "bottom-left", cell: (entry) => safeText(entry.user) },
  { heading: "Change", slot: "top-left", cell: (entry) => [onPhone(`${entry.revision}: `), safeText(entry.change)] },
  { heading: "Outcome", slot: "below", cell: outcomeCell },
];

/** @param {{ shown: number, total: number, command: string }} props */
function Rest({ shown, total, command }) {
  if (total <= shown) {
    return null;
  }
  return html`
    <p class="soft">Showing ${formatFixed(shown)} of ${formatFixed(total)}. This command lists all:</p>
    <${StackCommand} text=${command} />
  `;
}

/** @param {{ name: string, details: Api.DeploymentDetails }} props */
function Devices({ name, details: { devices, device_count: total } }) {
  return html`
    <${RevisionsTable} label="Devices" nameColumn=${DEVICE_COLUMN} rows=${devices} empty="No device matches." />
    <${Rest} shown=${devices.length} total=${total} command=${buildCommand("status", name)} />
  `;
}

/** @param {{ name: string, details: Api.DeploymentDetails }} props */
function History({ name, details: { history, revision_count: total } }) {
  return html`
    <${Table} label="History" columns=${HISTORY_COLUMNS} rows=${history} />
    <${Rest} shown=${history.length} total=${total} command=${buildCommand("history", name)} />
  `;
}

/** @param {{ name: string, title: string, Content: typeof Devices }} props */
function Fold({ name, title, Content }) {
  const [isOpen, setOpen] = useState(false);
  /** @type {() => Promise<Api.DeploymentDetails>} */
  const load = () => get("deployment", { name });
  const { data, error } = useRequest(isOpen ? load : null, [], { refreshS: REFRESH_S });
  return html`
    <details onToggle=${(/** @type {InputEventOf<HTMLDetailsElement>} */ event) => setOpen(event.currentTarget.open)}>
      <summary>${title}</summary>
      <div class="inside">
        <${ErrorNotice} error=${error} />
        ${data && html`<${Content} name=${name} details=${data} />`}
      </div>
    </details>
  `;
}

/** @param {{ name: string }} props */
export function Details({ name }) {
  return html`
    <div>
      <${Fold} name=${name} title="Devices" Content=${Devices} />
      <${Fold} name=${name} title="History" Content=${History} />
    </div>
  `;
}
