// The time range of a page with charts, and its form in the URL.

import { addDays, DAY_S, getOffset, getStartOfDay, getStartOfMonth } from "./calendar.js";
import { countOf, formatFixed } from "./numbers.js";

/** @typedef {{ from: number, to: number }} Span */
/** @typedef {"today" | "yesterday"} Day */
/** @typedef {{ last: number } | { day: Day } | { month: "this" | "last" } | Span} TimeRange Only a span is fixed. */

export const RANGE_KEYS = ["last", "day", "month", "from", "to"];
const ZOOM_MIN_S = 600;
/** The charts of a longer range have intervals of days. `dashboards/view.py` has the same number. */
const HOURLY_LENGTH_MAX_S = 200 * DAY_S;

export const PRESETS = new Map([
  [3600, "1 h"],
  [8 * 3600, "8 h"],
  [DAY_S, "1 day"],
  [7 * DAY_S, "1 week"],
  [30 * DAY_S, "30 days"],
  [365 * DAY_S, "1 year"],
]);

/** @type {[TimeRange, string][]} */
export const CALENDAR_RANGES = [
  [{ day: "today" }, "Today"],
  [{ day: "yesterday" }, "Yesterday"],
  [{ month: "this" }, "This month"],
  [{ month: "last" }, "Last month"],
];

/**
 * @param {URLSearchParams} params
 * @returns {TimeRange | null}
 */
export function parseRange(params) {
  const day = params.get("day");
  const month = params.get("month");
  const from = Number(params.get("from"));
  const to = Number(params.get("to"));
  const last = Number(params.get("last"));
  if (day === "today" || day === "yesterday") {
    return { day };
  }
  if (month === "this" || month === "last") {
    return { month };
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
  if ("month" in range) {
    return getMonth(now, zone, range.month === "this" ? 0 : -1);
  }
  return range;
}

/**
 * @param {number} length
 * @param {number} interval
 */
function showsDays(length, interval) {
  return interval >= DAY_S || length > HOURLY_LENGTH_MAX_S;
}

/**
 * Return the times that a page shows. With an interval of days, a range that follows the clock starts at midnight.
 * @param {TimeRange} range
 * @param {number} now
 * @param {string} zone
 * @param {number} interval The one that the user has chosen, if any.
 * @returns {Span}
 */
export function resolveShownRange(range, now, zone, interval = 0) {
  const { from, to } = resolveRange(range, now, zone);
  const needsMidnight = "last" in range && showsDays(range.last, interval);
  return { from: needsMidnight ? Math.max(0, getStartOfDay(from, zone)) : from, to };
}

/**
 * Return the calendar month of `at`, or the one that is `months` later.
 * @param {number} at
 * @param {string} zone
 */
function getMonth(at, zone, months = 0) {
  return { from: getStartOfMonth(at, zone, months), to: getStartOfMonth(at, zone, months + 1) };
}

/**
 * @param {Span} first
 * @param {Span} second
 */
function isSameSpan(first, second) {
  return first.from === second.from && first.to === second.to;
}

/**
 * Return the range before or after this one. A month stays a month, and days stay whole when the clocks change.
 * @param {TimeRange} range
 * @param {-1 | 1} direction
 * @param {number} now
 * @param {string} zone
 * @param {number} interval The one that the user has chosen, if any.
 * @returns {TimeRange}
 */
export function stepRange(range, direction, now, zone, interval = 0) {
  const span = { ...resolveShownRange(range, Math.floor(now / 60) * 60, zone, interval) };
  if ("last" in range && showsDays(range.last, interval)) {
    span.to = getStartOfDay(span.from, zone, Math.ceil(range.last / DAY_S)); // Without the running day.
  }
  const length = span.to - span.from;
  const days = (length + getOffset(span.to, zone) - getOffset(span.from, zone)) / DAY_S;
  const isWholeDays = days > 0 && Number.isInteger(days);
  const move = (/** @type {number} */ at) =>
    isWholeDays ? addDays(at, direction * days, zone) : at + direction * length;
  const isMonth = isSameSpan(span, getMonth(span.from, zone));
  const next = isMonth ? getMonth(span.from, zone, direction) : { from: move(span.from), to: move(span.to) };
  const moved = { from: Math.max(0, next.from), to: Math.max(60, next.to) };

  for (const [named] of CALENDAR_RANGES) {
    if (isSameSpan(moved, resolveRange(named, now, zone))) {
      return named;
    }
  }
  if (direction === 1 && isWholeDays && showsDays(length, interval) && moved.to === getStartOfDay(now, zone)) {
    return { last: days * DAY_S };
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
