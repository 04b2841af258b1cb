// Dashboard documents as plain data.

/** @import { TimeRange } from "./time_range.js" */

/** The limits of `last_s` in `dashboards/document.py`. */
const [LENGTH_MIN_S, LENGTH_MAX_S] = [60, 3660 * 86400];

/** @type {Api.Dashboard} The server sets the version that the panels need. */
export const NEW_DASHBOARD = { version: 1, name: "", last_s: 86400, device: "", site: "", panels: [] };

/** @type {Record<string, TimeRange>} By the value of a document's `range`. */
const SAVED_RANGES = {
  today: { day: "today" },
  yesterday: { day: "yesterday" },
  this_month: { month: "this" },
  last_month: { month: "last" },
};

/**
 * Return the time range on which a dashboard opens.
 * @param {Api.Dashboard} dashboard
 * @returns {TimeRange}
 */
export function getSavedRange({ range, last_s: lastS }) {
  return range ? SAVED_RANGES[range] : { last: lastS };
}

/**
 * Return the keys of a document that opens on `range`. Fixed dates cannot be saved, so they change no key.
 * @param {TimeRange} range
 */
export function toRangeKeys(range) {
  if ("from" in range) {
    return {};
  }
  if ("last" in range) {
    return { last_s: Math.min(Math.max(Math.round(range.last), LENGTH_MIN_S), LENGTH_MAX_S), range: undefined };
  }
  const text = JSON.stringify(range);
  return { range: Object.keys(SAVED_RANGES).find((name) => JSON.stringify(SAVED_RANGES[name]) === text) };
}

/** @param {Api.Panel} panel */
export function getPanelTitle({ title, kind, readings, reading, columns, name }) {
  const names = readings?.join(", ") ?? columns?.join(", ").replaceAll("_", " ");
  const subject = [names ?? reading, name && `(${name})`].filter(Boolean).join(" ");
  if (kind === "total") {
    return title || `${subject} in this time range`;
  }
  if (kind === "controls" || kind === "map") {
    return title || (kind === "map" ? "Map" : "Controls");
  }
  return title || subject || (kind === "sql" ? "Query" : "Open alarms");
}

/**
 * Return, as JSON, the part of a panel that decides its data. Moving, resizing or renaming a panel does not change it.
 * @param {Api.Panel} panel
 */
export function getDataKey(panel) {
  const { kind, readings, reading, stream, name, adds_up: addsUp, device, devices, sql, every, controls } = panel;
  const { columns, latitude, longitude, tracks } = panel;
  const source = { readings, reading, stream, name, adds_up: addsUp, controls, columns, latitude, longitude, tracks };
  return JSON.stringify({ kind, ...source, device: device || undefined, devices, sql, every });
}
