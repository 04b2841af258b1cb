// The lines of the page Charts as plain data: which of an interval's values they show, their totals, and their limit.

import { lineFromBuckets, mergeBuckets } from "./lines.js";
import { countOf, formatFixed } from "./numbers.js";
import { lineFromStates } from "./reading_kinds.js";

/** @import { Line } from "./lines.js" */
/** @typedef {{ device: string, name: string }} Reading */
/** @typedef {"mean" | "min" | "max"} Statistic */
/** @typedef {{ buckets: Api.Buckets, states?: Api.StateHistory }} Values A reading of the kind `state` has both. */

export const LINES_MAX = 12;
const NAMED_DEVICES_MAX = 5;

/**
 * Only the mean has a band. Without one, the lowest or highest values can fill the axis.
 * @param {Values} values
 * @param {Statistic} statistic
 * @param {number} from
 * @param {number} style
 * @returns {Line}
 */
export function buildLine({ buckets, states }, statistic, from, style) {
  if (states) {
    const narrow = (/** @type {Api.StateStep} */ { min, max, ...step }) => ({
      ...step,
      mean: statistic === "min" ? min : max,
    });
    return lineFromStates(statistic === "mean" ? states : { ...states, steps: states.steps.map(narrow) }, style);
  }
  const line = lineFromBuckets(buckets, from, style);
  return statistic === "mean" ? line : { at: line.at, mean: line[statistic] ?? [], style };
}

/**
 * Return the mean, the extremes and the number of values in the whole range. A state's mean is weighted by time.
 * @param {Values} values
 */
export function summarizeLine({ buckets, states }) {
  const readings = mergeBuckets(buckets, () => 0);
  const { sum, count, min, max } = states ? mergeBuckets(weighSteps(states.steps), () => 0) : readings;
  return { mean: sum[0] == null ? null : sum[0] / count[0], min: min[0], max: max[0], count: readings.count[0] ?? 0 };
}

/**
 * Return buckets in which each second with a state counts as one value.
 * @param {Api.StateStep[]} steps
 * @returns {Api.Buckets}
 */
function weighSteps(steps) {
  const count = steps.map(({ durations }) => durations.reduce((sum, [, seconds]) => sum + seconds, 0));
  return {
    at: steps.map(({ from }) => from),
    count,
    sum: steps.map(({ mean }, index) => (mean == null ? null : mean * count[index])),
    min: steps.map(({ min }) => min ?? null),
    max: steps.map(({ max }) => max ?? null),
  };
}

/**
 * Add the reading `name` of as many selected devices as fit. `notes` says which are left out, and why.
 * @param {Reading[]} present
 * @param {Api.SelectedReadings} selection
 * @param {string} name
 */
export function addSelection(present, selection, name) {
  const { devices, count, count_with_reading: senders } = selection;
  const added = devices.slice(0, LINES_MAX - present.length).map(({ device }) => ({ device, name }));

  const notes = [];
  const leftOut = selection.count_new - added.length;
  if (leftOut > 0) {
    const labels = devices.slice(added.length, added.length + NAMED_DEVICES_MAX).map(({ label }) => label);
    const others = leftOut > labels.length ? ` and ${formatFixed(leftOut - labels.length)} more` : "";
    notes.push(`A chart has at most ${LINES_MAX} lines. Left out: ${labels.join(", ")}${others}.`);
  }
  if (count > senders) {
    notes.push(`The reading “${name}” is missing on ${formatFixed(count - senders)} of ${countOf(count, "device")}.`);
  }
  return { readings: [...present, ...added], notes };
}
