// The device list. The server searches and sorts it. The filters are kept in the URL.

import { AddDevice } from "../shared/add_device.js";
import { get } from "../shared/api.js";
import { isLimited } from "../shared/audience.js";
import { useRequest, useWindowEvent } from "../shared/hooks.js";
import { countOf, formatDuration, formatFixed } from "../shared/numbers.js";
import { showPage } from "../shared/page.js";
import { html, useMemo, useState } from "../shared/preact.js";
import { Table } from "../shared/table.js";
import {
  Age,
  deviceLink,
  joinWith,
  labelListedDevice,
  muteNote,
  onPhone,
  safeText,
  severityMark,
  soft,
  valueWithUnit,
} from "../shared/text.js";
import { formatAgo, formatDate } from "../shared/time.js";
import { changeUrl, useUrlParams } from "../shared/url.js";
import { Button, Choice, ErrorNotice, handleValue, moveFocusByArrow, Warnings } from "../shared/widgets.js";

/** @import { Column } from "../shared/table.js" */
/** @typedef {Record<string, Record<string, Api.LatestValue>>} LatestValues */

const STATES = [
  ["", "All"],
  ["trouble", "Needs attention"],
  ["silent", "Silent"],
];
const ORDERS = [
  ["", "Problems first"],
  ["name", "By name"],
  ["site", "By site"],
  ["id", "By id"],
];
const ROWS_STEP = 100;
const ROWS_MAX = 1000;
const READINGS_SHOWN = 3;
const LIST_AGE_MAX_S = 120;
const DURATION = /(\d[\d.,]{0,9} (?:ms|s|min|h|days?)\b)/;

/**
 * @param {Api.ListedDevice} entry
 * @param {LatestValues} values
 * @param {string} query A reading of this name comes first, so that it can be compared across the devices.
 */
function lastValues({ device, readings, more_readings, controls = [], register }, values, query) {
  const known = new Map(Object.hasOwn(values, device) ? Object.entries(values[device]) : []);
  const names = [...new Set(readings.includes(query) ? [query, ...readings] : readings)];
  const shown = names.slice(0, READINGS_SHOWN).map((name, index, { length }) => {
    const latest = known.get(name);
    const unit = register?.[`${name}.unit`];
    const value = latest && html` ${valueWithUnit(latest.value, unit, [], name)}<${Age} at=${latest.at} />`;
    return html`<span class="last-value">${soft(safeText(name))}${value}${index < length - 1 && ","}</span>`;
  });
  const hidden = names.length - shown.length + (more_readings ?? 0);
  const controlNames = [controls.length === 1 ? "control " : "controls ", safeText(controls.join(", "))];
  return [
    joinWith(" ", shown),
    hidden > 0 && soft(` and ${hidden} more`),
    controls.length > 0 && soft([shown.length > 0 && "; ", controlNames]),
  ];
}

/** @param {string} text */
function keepDurationsWhole(text) {
  return text
    .split(DURATION)
    .map((part, index) => (index % 2 ? html`<span class="whole">${part}</span>` : safeText(part)));
}

/** @param {Api.ListedDevice} entry */
function stateCell({ trouble, severity, muted_until: mutedUntil, connection }) {
  if (trouble) {
    const text = html`<span>${keepDurationsWhole(trouble)}${muteNote(mutedUntil)}</span>`;
    return html`<span class="line">${severityMark(severity ?? null)}${text}</span>`;
  }
  return connection === "offline" && soft("offline, which is expected");
}

/**
 * @param {LatestValues} values
 * @param {string} query
 * @returns {Column<Api.ListedDevice>[]}
 */
function buildColumns(values, query) {
  return [
    {
      heading: "Device",
      slot: "top-left",
      cell: (entry) => [
        deviceLink(entry.device, labelListedDevice(entry)),
        entry.register?.site && soft([" ", safeText(entry.register.site)]),
      ],
    },
    { heading: "State", slot: "below", cell: stateCell },
    { heading: "Last values", slot: "bottom-left", cell: (entry) => lastValues(entry, values, query) },
    {
      heading: "Rows",
      slot: "bottom-right",
      isNumber: true,
      cell: ({ rows }) => [formatFixed(rows), onPhone(rows === 1 ? " row" : " rows")],
    },
    { heading: "Seen", slot: "top-right", isNumber: true, cell: ({ seen_at: at }) => (at ? formatAgo(at) : "unknown") },
  ];
}

/**
 * Keep listed devices in their places when the list is refreshed, so that they do not move under the pointer.
 * @param {Api.ListedDevice[]} devices
 * @param {Map<string, number>} places It gets the devices that are new.
 */
function keepOrder(devices, places) {
  for (const { device } of devices) {
    places.set(device, places.get(device) ?? places.size);
  }
  return devices.toSorted((a, b) => (places.get(a.device) ?? 0) - (places.get(b.device) ?? 0));
}

/**
 * @param {"q" | "state" | "sort"} key
 * @param {string} value
 */
function setFilter(key, value) {
  changeUrl([key], value ? { [key]: value } : {});
}

/** @param {{ list: Api.DeviceList, query: string, values: LatestValues, onMore: (() => void) | null }} props */
function DeviceTable({ list, query, values, onMore }) {
  const hasMore = list.count > list.devices.length;
  const age = `This list is not live. It is ${formatDuration(list.age_s)} old, because the server is slow to build it.`;
  const noMatch = list.selector_problem ? `No device matches: ${list.selector_problem}.` : "No device matches.";
  return html`
    <${Warnings} sentences=${list.age_s > LIST_AGE_MAX_S ? [age] : []} />
    <${Table}
      label="Devices"
      columns=${buildColumns(values, query).filter(({ heading }) => !isLimited || heading !== "Rows")}
      rows=${list.devices}
      getKey=${(/** @type {Api.ListedDevice} */ entry) => entry.device}
      empty=${query ? noMatch : "None."}
    />
    ${hasMore && onMore && html`<p><${Button} onClick=${onMore}>Show more<//></p>`}
    <p class="soft small">
      ${hasMore && `${formatFixed(list.devices.length)} of ${formatFixed(list.count)} devices. `}
      ${!isLimited && list.since && `Rows are counted since ${formatDate(list.since)}; there are older ones.`}
    </p>
  `;
}

function DevicesPage() {
  const params = useUrlParams();
  const text = params.get("q") ?? "";
  const state = STATES.find(([key]) => key === params.get("state"))?.[0] ?? "";
  const sort = ORDERS.find(([key]) => key === params.get("sort"))?.[0] ?? "";
  const [rows, setRows] = useState(ROWS_STEP);
  const filter = { q: text.trim(), state, rows, ...(sort && { sort }) };
  const dependencies = [JSON.stringify(filter)];
  const places = useMemo(() => new Map(), dependencies);

  /** @type {() => Promise<Api.DeviceList & { q: string }>} */
  const loadList = async () => {
    const found = await get("devices", filter);
    return { ...found, q: filter.q, devices: sort ? found.devices : keepOrder(found.devices, places) };
  };
  const { data: list, error, reload } = useRequest(loadList, dependencies, { refreshS: 10 });
  /** @type {() => Promise<LatestValues>} */
  const loadValues = () => get("values", { ...filter, times: "" });
  const values = useRequest(list ? loadValues : null, dependencies, { refreshS: 20 });
  useWindowEvent("keydown", (event) => moveFocusByArrow(event, document.querySelectorAll("#filter input, #list td a")));

  if (list && !list.q && !text && !list.states[""]) {
    if (isLimited) {
      return html`<h1>Devices</h1><p class="soft">None of your devices has sent anything yet.</p>`;
    }
    return html`
      <h1>Devices</h1>
      <section id="start">
        <p>No device has sent anything yet. A device appears here automatically with its first row.</p>
        <p>If a sensor publishes already, the <a href="./">overview</a> lists the topics that no mapping reads.</p>
        <p><a class="button" href="./">Show the first steps</a></p>
        <h2>Add a device</h2>
        <${AddDevice} />
      </section>
    `;
  }
  const tabs = STATES.map(([key, name]) => [key, `${name} ${list ? formatFixed(list.states[key]) : ""}`]);
  const onMore = rows < ROWS_MAX ? () => setRows(rows + ROWS_STEP) : null;
  return html`
    <h1>Devices</h1>
    <div class="bar" id="filter" role="search">
      <input
        class="grow"
        type="search"
        size="36"
        placeholder="Name or selector"
        aria-label="Search devices"
        value=${text}
        onInput=${handleValue((value) => setFilter("q", value))}
      />
      <select id="sort" aria-label="Order" value=${sort} onChange=${handleValue((value) => setFilter("sort", value))}>
        ${ORDERS.map(([key, name]) => html`<option value=${key}>${name}</option>`)}
      </select>
      <span class="soft end" role="status">${list?.q && countOf(list.count, "device")}</span>
    </div>
    <section id="list">
      <${Choice}
        class="tabs"
        label="State"
        options=${tabs}
        chosen=${state}
        onChoose=${(/** @type {string} */ key) => setFilter("state", key)}
      />
      <${ErrorNotice} error=${error} reload=${reload} />
      ${values.error && html`<p class="bad">The last values could not be loaded. ${values.error.message}</p>`}
      ${list && html`<${DeviceTable} list=${list} query=${list.q} values=${values.data ?? {}} onMore=${onMore} />`}
    </section>
    ${!isLimited && html`<details id="add-device"><summary>Add a device</summary><${AddDevice} /></details>`}
  `;
}

showPage(DevicesPage);
