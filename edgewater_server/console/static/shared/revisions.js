// The states of a deployment on a device, for the page Deployments and the page of a device.

import { formatDuration, formatFixed } from "./numbers.js";
import { html } from "./preact.js";
import { hiddenHeading, Table } from "./table.js";
import { mark, onPhone, safeText, soft } from "./text.js";
import { now } from "./time.js";

/** @import { Column } from "./table.js" */

/** Each state's label and style, in the order of a rollout's bar. */
export const DEVICE_STATES = new Map([
  ["running", { label: "running", style: "well" }],
  ["trial", { label: "on trial", style: "busy" }],
  ["updating", { label: "updating", style: "busy" }],
  ["removing", { label: "removing", style: "busy" }],
  ["failed", { label: "failed", style: "bad" }],
  ["blocked", { label: "cannot install", style: "warn" }],
  ["inconclusive", { label: "inconclusive", style: "warn" }],
  ["unknown revision", { label: "unknown revision", style: "warn" }],
  ["waiting", { label: "waiting", style: "idle" }],
  ["offline", { label: "offline", style: "away" }],
  ["not accepting", { label: "not accepting deployments", style: "away" }],
]);

/** @param {string} state */
export function describeState(state) {
  return DEVICE_STATES.get(state) ?? { label: state, style: "idle" };
}

/** @param {Api.DeviceDeployment} item */
function stateCell({ state, last_seen_at: lastSeenAt }) {
  const { label, style } = describeState(state);
  const duration =
    state === "offline" && lastSeenAt != null && ` for ${formatDuration(Math.max(0, now() - lastSeenAt))}`;
  return html`<span class="line">${mark(style)}<span>${label}${duration}</span></span>`;
}

/** @type {Column<Api.DeviceDeployment>[]} */
const COLUMNS = [
  {
    heading: "Desired",
    slot: "bottom-left",
    cell: (item) => [
      onPhone("desired "),
      formatFixed(item.desired),
      onPhone(`, reported ${formatFixed(item.reported)}`),
    ],
  },
  { heading: "Reported", cell: (item) => formatFixed(item.reported) },
  { heading: "State", slot: "top-right", cell: stateCell },
  { heading: hiddenHeading("Reason"), slot: "below", cell: (item) => item.detail && soft(safeText(item.detail)) },
];

/**
 * A table of desired and reported revisions.
 * @param {object} props
 * @param {string} props.label
 * @param {Column<Api.DeviceDeployment>} props.nameColumn
 * @param {Api.DeviceDeployment[]} props.rows
 * @param {string} props.empty
 */
export function RevisionsTable({ label, nameColumn, rows, empty }) {
  const columns = [{ ...nameColumn, slot: "top-left" }, ...COLUMNS];
  return html`<div class="revisions"><${Table} label=${label} columns=${columns} rows=${rows} empty=${empty} /></div>`;
}
