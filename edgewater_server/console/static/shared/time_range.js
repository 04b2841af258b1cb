// The time range of a page with charts, and its form in the URL.

import { addDays, DAY_S, getOffset, getStartOfDay } from "./calendar.js";
import { countOf, formatFixed } from "./numbers.js";

/** @typedef {{ from: number, to: number }} Span */
/** @typedef {"today" | "yesterday"} Day */
/** @typedef {{ last: number } | { day: Day } | Span} TimeRange The first two move with the clock. */

export const RANGE_KEYS = ["last", "day", "from", "to"];
const ZOOM_MIN_S = 600;

export const PRESETS = new Map([
  [3600, "1 h"],
  [8 * 3600, "8 h"],
  [DAY_S, "1 day"],
  [7 * DAY_S, "1 week"],
  [30 * DAY_S, "1 month"],
  [365 * DAY_S, "1 year"],
]);

/**
 * @param {URLSearchParams} params
 * @returns {TimeRange | null}
 */
export function parseRange(params) {
  const day = params.get("day");
  const from = Number(params.get("from"));
  const to = Number(params.get("to"));
  const last = Number(params.get("last"));
  if (day === "today" || day === "yesterday") {
    return { day };
  }
  if (from >= 0 && to > from && to < 2e11) {
    return { from, to };
  }
  return last > 0 && last < 1e10 ? { last } : null;
}

/**
 * @param {TimeRange} range
 * @param {number} now
 * @param {string} zone
 * @returns {Span}
 */
export function resolveRange(range, now, zone) {
  if ("last" in range) {
    return { from: Math.max(0, now - range.last), to: now };
  }
  if ("day" in range) {
    const days = range.day === "today" ? 0 : -1;
    return { from: getStartOfDay(now, zone, days), to: getStartOfDay(now, zone, days + 1) };
  }
  return range;
}

/**
 * Return the range before or after this one. Whole days stay whole when the clocks change.
 * @param {TimeRange} range
 * @param {-1 | 1} direction
 * @param {number} now
 * @param {string} zone
 * @returns {TimeRange}
 */
export function stepRange(range, direction, now, zone) {
  const span = resolveRange(range, Math.floor(now / 60) * 60, zone);
  const length = span.to - span.from;
  const days = (length + getOffset(span.to, zone) - getOffset(span.from, zone)) / DAY_S;
  const isWholeDays = days > 0 && Number.isInteger(days);
  const move = (/** @type {number} */ at) =>
    isWholeDays ? addDays(at, direction * days, zone) : at + direction * length;
  const moved = { from: Math.max(0, move(span.from)), to: Math.max(60, move(span.to)) };
  for (const day of /** @type {Day[]} */ (["today", "yesterday"])) {
    const { from, to } = resolveRange({ day }, now, zone);
    if (from === moved.from && to === moved.to) {
      return { day };
    }
  }
  const hasCaughtUp = direction === 1 && moved.to <= now && now - moved.to < ZOOM_MIN_S;
  return hasCaughtUp ? { last: length } : moved;
}

/**
 * Return the range for a part of a chart that the user has dragged over.
 * @param {Span} span
 * @returns {Span}
 */
export function zoomRange({ from, to }) {
  const middle = (from + to) / 2;
  const half = Math.max(to - from, ZOOM_MIN_S) / 2;
  return { from: Math.max(0, Math.round(middle - half)), to: Math.round(middle + half) };
}

/** @param {number} seconds */
export function describeLength(seconds) {
  const preset = PRESETS.get(seconds);
  if (preset) {
    return preset;
  }
  if (seconds % DAY_S === 0) {
    return countOf(seconds / DAY_S, "day");
  }
  return seconds % 3600 === 0 ? `${seconds / 3600} h` : `${formatFixed(seconds / 60)} min`;
}
