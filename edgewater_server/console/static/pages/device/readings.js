// A device's last values and their charts, with the limits and the alarms of each reading and of each stream's column.

import { get } from "../../shared/api.js";
import { isLimited } from "../../shared/audience.js";
import { useRequest } from "../../shared/hooks.js";
import { NO_BUCKETS } from "../../shared/lines.js";
import { clamp, countOf } from "../../shared/numbers.js";
import { html, useState } from "../../shared/preact.js";
import { describeRange, RangePicker, resolveNow } from "../../shared/range_picker.js";
import { explainChart, getRefreshInterval } from "../../shared/reading_charts.js";
import { explainPeriods } from "../../shared/reading_kinds.js";
import { DownloadButton, READINGS } from "../../shared/readings_download.js";
import { useIsEditor } from "../../shared/status.js";
import { Table } from "../../shared/table.js";
import { alarmText, labelListedDevice, moment, onPhone, safeText, severityMark } from "../../shared/text.js";
import { formatAgo, now, zone } from "../../shared/time.js";
import { parseRange } from "../../shared/time_range.js";
import { buildUrl, useUrlParams } from "../../shared/url.js";
import { ErrorNotice, Warnings } from "../../shared/widgets.js";
import { Reading } from "./reading.js";

/** @import { Column } from "../../shared/table.js" */
/** @import { TimeRange } from "../../shared/time_range.js" */
/** @import { AlarmSpan } from "./reading.js" */
/** @typedef {Api.Device["values"][number]} NamedValue */

const DEFAULT_LENGTH_S = 3600;
const KINDS = ["counter", "state"];
const CHARTS_MAX = 30;
const LINKED_LINES_MAX = 12;
const OTHER_TABLES = !isLimited && html`Its data may be in other tables; look for it with <a href="ask.html">SQL</a>.`;

/** @type {Column<NamedValue>[]} */
const TEXT_COLUMNS = [
  { heading: "Reading", slot: "top-left", cell: (item) => safeText(item.name) },
  { heading: "Last value", slot: "bottom-left", cell: (item) => safeText(item.value ?? "–") },
  { heading: "Measured", slot: "top-right", isNumber: true, cell: (item) => item.at && formatAgo(item.at) },
];

/** @type {Column<AlarmSpan>[]} */
const ALARM_COLUMNS = [
  {
    heading: "Alarms in this time range",
    slot: "top-left",
    cell: (alarm) => html`<span class="line">${severityMark(alarm.severity)}<span>${alarmText(alarm)}</span></span>`,
  },
  { heading: "Since", slot: "top-right", isNumber: true, cell: (alarm) => moment(alarm.from) },
  {
    heading: "Until",
    slot: "bottom-right",
    isNumber: true,
    cell: (alarm) =>
      alarm.state === "raised" ? html`<a href="alarms.html">open</a>` : [onPhone("until "), moment(alarm.to)],
  },
];

/**
 * Return the last hour, or the hour before the last value if the device has been offline for longer.
 * A state lasts until now, however old its last message is.
 * @param {Api.Device} device
 * @returns {TimeRange}
 */
function getDefaultRange({ values, seen_at: seenAt, register }) {
  if (values.length && values.every(({ name }) => register?.[`${name}.kind`] === "state")) {
    return { last: DEFAULT_LENGTH_S };
  }
  const times = values.length ? values.map((item) => item.at ?? 0) : [seenAt ?? 0];
  const newest = Math.ceil(Math.max(0, ...times));
  const isOffline = newest > DEFAULT_LENGTH_S && now() - newest > DEFAULT_LENGTH_S;
  return isOffline ? { from: newest + 60 - DEFAULT_LENGTH_S, to: newest + 60 } : { last: DEFAULT_LENGTH_S };
}

/**
 * @param {string} device
 * @param {TimeRange} range
 */
function buildChartParams(device, range) {
  const { from, to } = resolveNow(range);
  return { device, from, to, zone, points: clamp(innerWidth, 100, 800) };
}

/**
 * @param {string} device
 * @param {TimeRange} range
 * @returns {Promise<{ series: Api.Series, alarms: AlarmSpan[] }>}
 */
async function loadHistory(device, range) {
  const params = buildChartParams(device, range);
  const { from, to } = params;
  /** @type {[Api.Series, Api.Alarms]} */
  const [series, { alarms }] = await Promise.all([get("series", params), get("alarms", { device, from })]);
  const spans = alarms
    .filter((alarm) => ["raised", "ended"].includes(alarm.state))
    .map((alarm) => ({
      ...alarm,
      from: Date.parse(alarm.since ?? "") / 1000,
      to: alarm.state === "raised" ? now() : Date.parse(alarm.until ?? "") / 1000,
    }));
  return { series, alarms: spans.filter((alarm) => alarm.to >= from && alarm.from <= to) };
}

/**
 * Return whether a reading, which has no stream, or a stream's column is registered as a counter or a state.
 * @param {Api.Device} device
 * @param {{ stream?: string, name: string }} column
 */
function hasKind({ register = {} }, { stream, name }) {
  const kind = (stream && register[`${stream}.${name}.kind`]) || register[`${name}.kind`];
  return KINDS.includes(kind);
}

/**
 * They have a request of their own, because they take longer than the other readings.
 * @param {{ device: Api.Device, range: TimeRange, alarms: AlarmSpan[] }} props
 */
function CountersAndStates({ device, range, alarms }) {
  const isEditor = useIsEditor();
  /** @type {() => Promise<Api.CountersAndStates>} */
  const load = () => get("kinds", { device: device.device, ...resolveNow(range), zone });
  const dependencies = [JSON.stringify([range, device.register])];
  const { data, error, reload } = useRequest(load, dependencies, { refreshS: getRefreshInterval(range) });
  if (!data) {
    return html`<${ErrorNotice} error=${error} reload=${reload} />`;
  }

  // A reading may have a last number and a last text.
  const newestFirst = [...device.values].sort((a, b) => (b.at ?? 0) - (a.at ?? 0));
  const charts = [...data.counters, ...data.states].map((item) => {
    const last = newestFirst.find(({ name }) => !item.stream && name === item.name);
    const column = { ...item, last };
    return html`<${Reading} key="${item.stream}.${item.name}" column=${column} grid=${data} alarms=${alarms} />`;
  });
  const notes = [explainPeriods(data, isEditor), data.more > 0 && `${countOf(data.more, "more reading")} not shown.`];
  return html`${charts}<p class="soft small">${notes.filter(Boolean).join(" ")}</p>`;
}

/** @param {string} text */
function parseLimit(text) {
  const limit = Number.parseFloat(text);
  return Number.isFinite(limit) ? limit : null;
}

/**
 * @param {NamedValue} item
 * @param {Api.Series} series
 * @param {Record<string, string>} register
 * @returns {Api.StreamColumn}
 */
function toColumn(item, series, register = {}) {
  const { name } = item;
  const buckets = series.readings.find((reading) => reading.name === name) ?? NO_BUCKETS;
  const low = parseLimit(register[`${name}.low`]);
  const high = parseLimit(register[`${name}.high`]);
  return { ...buckets, stream: "", name, unit: register[`${name}.unit`], low, high, last: item };
}

/**
 * They have a request of their own, because streams have no aggregates and may be slow over a long range.
 * @param {{ device: Api.Device, range: TimeRange, alarms: AlarmSpan[] }} props
 */
function StreamColumns({ device, range, alarms }) {
  /** @type {() => Promise<Api.StreamColumns>} */
  const load = () => get("columns", buildChartParams(device.device, range));
  const { data, error, reload } = useRequest(load, [JSON.stringify(range)], { refreshS: getRefreshInterval(range) });
  if (!data) {
    return html`<${ErrorNotice} error=${error} reload=${reload} />`;
  }
  const warning = html`<${Warnings} sentences=${data.note ? [data.note] : []} />`;
  if (!data.columns.length && !device.values.length) {
    return html`${warning}<p class="soft">No numbers in this time range. ${OTHER_TABLES}</p>`;
  }
  const measurements = data.columns.filter((column) => !hasKind(device, column));
  const charts = measurements.map(
    (column) =>
      html`<${Reading} key="${column.stream}.${column.name}" column=${column} grid=${data} alarms=${alarms} />`,
  );
  return html`
    ${warning}
    ${charts}
    ${data.more > 0 && html`<p class="soft small">${countOf(data.more, "more column")} not shown.</p>`}
  `;
}

/** @param {{ device: Api.Device, range: TimeRange, series: Api.Series, alarms: AlarmSpan[] }} props */
function History({ device, range, series, alarms }) {
  const hasBuckets = (/** @type {NamedValue} */ item) => series.readings.some(({ name }) => name === item.name);
  const hasKinds = Object.values(device.register ?? {}).some((value) => KINDS.includes(value));
  const measurements = device.values.filter((item) => !hasKind(device, item));
  const numbers = measurements.filter(
    (item) => typeof item.value === "number" || (item.value === null && hasBuckets(item)),
  );
  const texts = measurements.filter((item) => !numbers.includes(item));
  const states = device.values.filter(({ name }) => device.register?.[`${name}.kind`] === "state");
  const linked = new Set([...numbers, ...states].map(({ name }) => name));
  const lines = [...linked].slice(0, LINKED_LINES_MAX).flatMap((name) => [
    ["d", device.device],
    ["r", name],
  ]);
  const charts = numbers.slice(0, CHARTS_MAX).map(
    (item) => html`
      <${Reading} key=${item.name} column=${toColumn(item, series, device.register)} grid=${series} alarms=${alarms} />
    `,
  );
  const note = html`
    <p class="soft small">
      ${charts.length > 0 && explainChart(series.step)} Limits are dashed, and alarms are shaded. Drag to zoom in.${" "}
      ${numbers.length > CHARTS_MAX && `${countOf(numbers.length - CHARTS_MAX, "more reading")} not shown. `}
      <a id="open" href=${buildUrl("charts.html", [...lines, ...Object.entries(range)])}>Open in charts</a>
    </p>
  `;
  return html`
    <${Warnings} sentences=${series.note && device.values.length ? [series.note] : []} />
    ${hasKinds && html`<${CountersAndStates} device=${device} range=${range} alarms=${alarms} />`}
    ${charts}
    <${StreamColumns} device=${device} range=${range} alarms=${alarms} />
    ${linked.size > 0 && note}
    ${alarms.length > 0 && html`<${Table} label="Alarms" columns=${ALARM_COLUMNS} rows=${alarms} />`}
    ${texts.length > 0 && html`<${Table} label="Texts" columns=${TEXT_COLUMNS} rows=${texts} />`}
  `;
}

/** @param {{ device: Api.Device }} props */
export function Readings({ device }) {
  const [defaultRange] = useState(() => getDefaultRange(device));
  const range = parseRange(useUrlParams()) ?? defaultRange;
  const hasData = device.values.length > 0 || device.readings.length > 0;
  const load = hasData ? () => loadHistory(device.device, range) : null;
  const { data, error, reload } = useRequest(load, [JSON.stringify(range)], { refreshS: getRefreshInterval(range) });
  if (!load) {
    return html`
      <section id="readings">
        <h2>Readings</h2>
        <p class="soft">None yet. ${OTHER_TABLES}</p>
      </section>
    `;
  }

  const label = labelListedDevice(device);
  const streams = device.readings.filter((name) => !device.values.some((item) => item.name === name));
  return html`
    <section id="readings">
      <div class="bar"><h2>Readings</h2><span class="soft small" id="span">${describeRange(range)}</span></div>
      <div class="bar">
        <${RangePicker} range=${range} />
        <${DownloadButton}
          range=${range}
          selection=${{ device: device.device }}
          label=${label}
          contents=${[READINGS, ...streams.map((stream) => ({ name: stream, params: { stream } }))]}
        />
      </div>
      <${ErrorNotice} error=${error} reload=${reload} />
      ${data && html`<${History} device=${device} range=${range} ...${data} />`}
    </section>
  `;
}
