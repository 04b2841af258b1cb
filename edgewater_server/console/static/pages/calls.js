// The calls page: the gateway's latest calls, and the devices on which each was attempted.

import { get } from "../shared/api.js";
import { Command, StackCommand } from "../shared/commands.js";
import { useRequest } from "../shared/hooks.js";
import { countOf, formatFixed, formatRate } from "../shared/numbers.js";
import { showPage } from "../shared/page.js";
import { html } from "../shared/preact.js";
import { Table } from "../shared/table.js";
import { deviceLink, joinWith, mark, moment, safeText, soft } from "../shared/text.js";
import { ErrorNotice } from "../shared/widgets.js";

/** @import { Column } from "../shared/table.js" */

const OUTCOMES = { done: "done", refused: "refused, not run", "too-late": "too late, not run", unknown: "unknown" };
const ALARM_EVENTS = { start: "started", repeat: "still open, call repeated", end: "ended" };

/** @param {Api.Call} call */
function requestCell({ outcome, status, request, alarm }) {
  const hasFailed = outcome !== "done" || status >= 500;
  const cause = alarm && `Alarm ${alarm.number} (${alarm.rule}) ${ALARM_EVENTS[alarm.event]}`;
  return html`
    <span class="line">${hasFailed && mark("warn")}${safeText(request)}</span>
    ${cause && html`<div>${soft(safeText(cause))}</div>`}
  `;
}

/** @param {Api.Call} call */
function routeCell({ route }) {
  const attempts = route.map(([device, outcome]) => [deviceLink(device), route.length > 1 && ` (${outcome})`]);
  return joinWith(", then ", attempts);
}

/** @type {Column<Api.Call>[]} */
const CALL_COLUMNS = [
  { heading: "When", slot: "top-right", isShort: true, cell: (call) => moment(call.at) },
  { heading: "Request", slot: "top-left", cell: requestCell },
  { heading: "Caller", cell: (call) => safeText(call.caller) },
  { heading: "Route", slot: "bottom-left", cell: routeCell },
  { heading: "Outcome", slot: "bottom-right", cell: (call) => `${call.status} ${OUTCOMES[call.outcome]}` },
  { heading: "ms", isNumber: true, cell: (call) => formatRate(call.ms) },
  { heading: "Trace", cell: (call) => soft(call.id) },
];

/** @type {Column<Api.ServedFunction>[]} */
const FUNCTION_COLUMNS = [
  { heading: "Function", slot: "top-left", cell: (item) => safeText(item.function) },
  { heading: "Served by", slot: "top-right", cell: (item) => countOf(item.devices, "device") },
  { heading: "In cool-down", slot: "bottom-left", cell: (item) => safeText(item.resting.join(", ")) },
];

/** @param {Api.Gateway} gateway */
function describeCalls({ url, outcomes = {} }) {
  const all = Object.values(outcomes).reduce((sum, count) => sum + count, 0);
  const failed = all - (outcomes.done ?? 0);
  if (!url) {
    return "The gateway is not running";
  }
  if (!all) {
    return "No function has been called yet";
  }
  return countOf(all, "call") + (failed ? `, ${formatFixed(failed)} without a result` : "");
}

/** @param {{ gateway: Api.Gateway }} props */
function Calls({ gateway: { url, last_calls: calls = [] } }) {
  if (!calls.length) {
    return url ? html`<${Command} text="curl ${url}/f/NAME/" />` : html`<${StackCommand} text="edgewater up" />`;
  }
  return html`
    <${Table} label="Latest calls" columns=${CALL_COLUMNS} rows=${calls} />
    <${StackCommand} text="edgewater trace ${calls[0].id}" />
  `;
}

function CallsPage() {
  /** @type {() => Promise<Api.Gateway>} */
  const load = () => get("calls");
  const { data: gateway, error, reload } = useRequest(load, [], { refreshS: 2 });
  if (!gateway) {
    return html`<h1 id="title">Calls</h1><${ErrorNotice} error=${error} reload=${reload} />`;
  }
  const served = (gateway.served ?? []).toSorted((a, b) => a.function.localeCompare(b.function));
  return html`
    <h1 id="title">${describeCalls(gateway)}</h1>
    <section id="list"><${Calls} gateway=${gateway} /></section>
    <section>
      <h2>Called functions</h2>
      <${Table} label="Functions" columns=${FUNCTION_COLUMNS} rows=${served} />
    </section>
  `;
}

showPage(CallsPage);
