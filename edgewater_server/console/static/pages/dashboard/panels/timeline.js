// The states of a reading over time, as plain data.

import { getIntervalMax } from "../../../shared/lines.js";
import { formatValue } from "../../../shared/numbers.js";

/**
 * @typedef {object} Segment
 * @property {number} from
 * @property {number} to
 * @property {string} state
 * @property {"measured" | "mixed" | "held"} kind Held: nothing was reported, and `state` is the last known one.
 */

/**
 * @param {number | string | null} value
 * @param {boolean} isSwitch Whether all values of the reading are 0 or 1.
 */
export function nameState(value, isSwitch) {
  if (isSwitch && value != null) {
    return value ? "on" : "off";
  }
  return typeof value === "string" ? value : formatValue(value);
}

/**
 * Join the buckets into segments that cover the time from the first known state until `to`.
 * @param {Api.StateBucket[]} buckets
 * @param {Api.Grid} grid
 * @param {boolean} isSwitch
 */
export function buildSegments(buckets, { from, to, step }, isSwitch) {
  const intervalMax = getIntervalMax(buckets.map(({ at }) => at));
  /** @type {Segment[]} */
  const segments = [];
  const add = (/** @type {Segment} */ segment) => {
    const last = segments.at(-1);
    const clipped = { ...segment, from: Math.max(segment.from, from), to: Math.min(segment.to, to) };
    if (clipped.from >= clipped.to) {
      return;
    }
    if (last?.kind === segment.kind && (last.state === segment.state || segment.kind === "mixed")) {
      last.to = clipped.to;
    } else {
      segments.push(clipped);
    }
  };
  for (const [index, { at, state: value, is_mixed: isMixed }] of buckets.entries()) {
    const state = nameState(value, isSwitch);
    const next = buckets[index + 1]?.at ?? to;
    add({ from: at, to: at + step, state, kind: isMixed ? "mixed" : "measured" });
    add({ from: at + step, to: next, state, kind: next - at <= intervalMax ? "measured" : "held" });
  }
  return segments;
}
