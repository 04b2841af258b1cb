// The sections of the overview that are about Edgewater's own processes.

import { formatSize } from "../../shared/files.js";
import { countOf, formatFixed, formatRate } from "../../shared/numbers.js";
import { html } from "../../shared/preact.js";
import { Table } from "../../shared/table.js";
import { moment, safeText } from "../../shared/text.js";

/** @import { Column } from "../../shared/table.js" */

const HISTORY_POINTS = 120;
const USUAL_BACKLOG_BATCHES = 10;
const USUAL_LAG_BATCHES = 100;

/** @param {{ rates: (number | null)[] }} props */
function Sparkline({ rates }) {
  const highest = Math.max(...rates.map((rate) => rate ?? 0), 1e-9);
  const start = HISTORY_POINTS - rates.length;
  const commands = rates.map((rate, index) => {
    const command = rates[index - 1] == null ? "M" : "L";
    return rate == null ? "" : `${command}${start + index} ${(30 - (rate / highest) * 28).toFixed(1)}`;
  });
  return html`
    <svg class="spark" viewBox="0 0 ${HISTORY_POINTS - 1} 32" preserveAspectRatio="none" aria-hidden="true">
      <path d=${commands.join("")} />
    </svg>
  `;
}

/**
 * @param {object} props
 * @param {string} props.name
 * @param {string} props.role
 * @param {string} props.amount
 * @param {string} props.unit
 * @param {(number | null)[]} [props.past]
 * @param {Children} props.children
 */
function Stage({ name, role, amount, unit, past = [], children }) {
  return html`
    <li>
      <h3>${name}</h3>
      <p class="soft small">${role}</p>
      <p class="rate">${amount} <small>${unit}</small></p>
      <${Sparkline} rates=${past} />
      <p class="small soft wait">${children}</p>
    </li>
  `;
}

/** @param {{ overview: Api.Overview }} props */
export function Throughput({ overview: { devices, log, lake } }) {
  const hasBacklog = devices.backlog_batches > USUAL_BACKLOG_BATCHES * devices.with_backlog;
  const senders = countOf(devices.with_backlog, "device");
  const backlog = `${formatFixed(devices.backlog_batches)} batches are queued on ${senders}`;
  const unit = devices.known === 1 ? "device" : "devices";
  return html`
    <section id="flow">
      <div class="bar"><h2>Throughput</h2><span class="soft small">last 30 min</span></div>
      <ol class="stages">
        <${Stage} name="Devices" role="data sources" amount=${formatFixed(devices.known)} unit=${unit}>
          ${hasBacklog ? backlog : "No backlog"}
        <//>
        <${Stage} name="Log" role="message log" amount=${formatRate(log.rows_per_s)} unit="rows/s" past=${log.past}>
          Stored durably
        <//>
        <${Stage} name="Lake" role="tables" amount=${formatRate(lake.rows_per_s)} unit="rows/s" past=${lake.past}>
          ${lake.behind > USUAL_LAG_BATCHES ? `${formatFixed(lake.behind)} batches behind` : "No backlog"}
          ${lake.dead_letters ? html`, <a href="jobs.html">${countOf(lake.dead_letters, "dead letter")}</a>` : null}
        <//>
      </ol>
    </section>
  `;
}

/** @param {Api.Service} service */
function stateCell({ state, detail, restarts }) {
  const restarted = restarts ? `, restarted ${restarts === 1 ? "once" : `${formatFixed(restarts)} times`}` : "";
  const isWell = (state === "running" || state === "standby") && !detail;
  return html`<span class=${isWell ? "" : "bad"}>${state}${detail && [", ", safeText(detail)]}${restarted}</span>`;
}

/** @type {Column<Api.Service>[]} */
const SERVICE_COLUMNS = [
  { heading: "Service", slot: "top-left", cell: (service) => safeText(service.name) },
  { heading: "State", slot: "bottom-left", cell: stateCell },
  { heading: "Since", slot: "top-right", isNumber: true, cell: (service) => moment(service.since) },
  {
    heading: "Memory",
    slot: "bottom-right",
    isNumber: true,
    cell: ({ memory_bytes: bytes }) => (bytes ? formatSize(bytes) : ""),
  },
];

/** @type {Column<Api.Host>[]} */
const HOST_COLUMNS = [
  { heading: "Host", slot: "top-left", cell: (host) => safeText(host.name) },
  {
    heading: "State",
    slot: "bottom-left",
    cell: ({ state }) => html`<span class=${state === "running" ? "" : "bad"}>${state}</span>`,
  },
  { heading: "Last heard", slot: "top-right", isNumber: true, cell: (host) => moment(host.heard_at) },
  { heading: "Release", slot: "bottom-right", isNumber: true, cell: (host) => safeText(host.release) },
];

/** @type {Column<Api.ServiceAlert>[]} */
const ALERT_COLUMNS = [
  { heading: "Alert", slot: "top-left", cell: (alert) => safeText(alert.text) },
  { heading: "Service", slot: "bottom-left", cell: (alert) => safeText(alert.part) },
  { heading: "When", slot: "top-right", isNumber: true, cell: (alert) => moment(alert.at) },
];

/** @param {{ overview: Api.Overview }} props */
export function Services({ overview: { alarms: alerts, hosts = [], parts, places } }) {
  const addresses = places.map(({ name, place }) => html`<dt>${name}</dt><dd><code>${safeText(place)}</code></dd>`);
  const alertSection = html`
    <section id="alerts">
      <h2>Recent service alerts</h2>
      <${Table} label="Service alerts" columns=${ALERT_COLUMNS} rows=${alerts} />
    </section>
  `;
  const hostSection = html`
    <section id="hosts">
      <h2>Hosts</h2>
      <${Table} label="Hosts" columns=${HOST_COLUMNS} rows=${hosts} />
    </section>
  `;
  return html`
    ${alerts.length > 0 && alertSection}
    ${hosts.length > 0 && hostSection}
    <div class="split">
      <section id="parts">
        <h2>Services</h2>
        <${Table} label="Services" columns=${SERVICE_COLUMNS} rows=${parts} />
      </section>
      ${places.length > 0 && html`<section><h2>Endpoints</h2><dl class="facts">${addresses}</dl></section>`}
    </div>
  `;
}
