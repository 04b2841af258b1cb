// The lines of charts as plain data: which points are connected, and how lines with different times share an axis.

import { DAY_S } from "./calendar.js";

/**
 * @typedef {object} Line
 * @property {number[]} at The times of the points, in order.
 * @property {number[]} mean
 * @property {number[]} [min] With `max`, the line has a band.
 * @property {number[]} [max]
 * @property {number} style The index of its colour and dash.
 * @property {"bars" | "steps"} [shape] With it, the `periods` are drawn, and the points only guide the cursor.
 * @property {Period[]} [periods] Without a `shape`, there is one for each point.
 * @property {number} [step] The usual length of a period.
 * @property {boolean} [isMonthly]
 * @property {string} [label]
 * @property {string} [id] What a link calls the line. Without it, that is its label.
 * @property {string} [unit]
 * @property {string} [readingName]
 * @property {number | null} [low]
 * @property {number | null} [high]
 */

/**
 * @typedef {object} Period
 * @property {number} from
 * @property {number} to
 * @property {number | null} value
 * @property {Api.Quality} quality
 * @property {boolean} [is_guessed]
 * @property {string} [part] Why it is not a whole day or month.
 * @property {number} [min]
 * @property {number} [max]
 */

const GAP_INTERVALS = 3;

/** @type {Api.Buckets} */
export const NO_BUCKETS = { at: [], count: [], sum: [], min: [], max: [] };

/**
 * @param {Api.Buckets} buckets
 * @param {number} from The start of the chart. The first bucket may begin before it, and is then drawn there.
 * @param {number} style
 * @returns {Line}
 */
export function lineFromBuckets({ at, count, sum, min, max }, from, style) {
  const finite = [...at.keys()].filter((index) => sum[index] != null);
  const mean = finite.map((index) => (sum[index] ?? 0) / count[index]);
  return {
    at: finite.map((index) => Math.max(at[index], from)),
    mean,
    min: finite.map((index, position) => min[index] ?? mean[position]),
    max: finite.map((index, position) => max[index] ?? mean[position]),
    style,
  };
}

/**
 * Several rows may have the same time. The line then has their mean, and a band that covers all of them.
 * @param {[number, number][]} points In order of time.
 * @param {number} style
 * @returns {Line}
 */
export function lineFromPoints(points, style) {
  const at = points.map(([time]) => time);
  const values = points.map(([, value]) => value);
  if (new Set(at).size === at.length) {
    return { at, mean: values, style };
  }
  const buckets = { at, count: at.map(() => 1), sum: values, min: values, max: values };
  const merged = mergeBuckets(buckets, (time) => time);
  return lineFromBuckets(merged, at[0], style);
}

/**
 * Merge the buckets that have the same new start. Sums and counts are merged, not means, so that weights stay correct.
 * @param {Api.Buckets} buckets
 * @param {(at: number) => number} getStart
 */
export function mergeBuckets(buckets, getStart) {
  /** @type {Api.Buckets} */
  const merged = { at: [], count: [], sum: [], min: [], max: [] };
  for (const [index, at] of buckets.at.entries()) {
    const [sum, min, max] = [buckets.sum[index], buckets.min[index], buckets.max[index]];
    if (sum == null || min == null || max == null) {
      continue;
    }
    if (merged.at.at(-1) !== getStart(at)) {
      merged.at.push(getStart(at));
    }
    const last = merged.at.length - 1;
    merged.count[last] = (merged.count[last] ?? 0) + buckets.count[index];
    merged.sum[last] = (merged.sum[last] ?? 0) + sum;
    merged.min[last] = Math.min(merged.min[last] ?? min, min);
    merged.max[last] = Math.max(merged.max[last] ?? max, max);
  }
  return merged;
}

/**
 * Return the longest interval that is no gap in the data: three times the usual one.
 * @param {number[]} times
 */
export function getIntervalMax(times) {
  const intervals = times.slice(1).map((at, index) => at - times[index]);
  intervals.sort((a, b) => a - b);
  return GAP_INTERVALS * (intervals[(intervals.length - 1) >> 1] ?? 0);
}

/**
 * Split points into runs without a gap, and return the first and the last index of each.
 * @param {number[]} times
 */
export function findRuns(times) {
  const intervalMax = getIntervalMax(times);
  /** @type {{ first: number, last: number }[]} */
  const runs = [];
  for (const [index, at] of times.entries()) {
    const run = runs.at(-1);
    if (run && at - times[run.last] <= intervalMax) {
      run.last = index;
    } else {
      runs.push({ first: index, last: index });
    }
  }
  return runs;
}

/**
 * Put lines on common times, in the form that uPlot takes: each line's means, and then its maxima and minima.
 * uPlot draws across `undefined`, and leaves a gap at `null`.
 * @param {Line[]} lines
 */
export function alignLines(lines) {
  const runsOfLines = lines.map((line) => findRuns(line.at));
  const timeSet = new Set(lines.flatMap((line) => line.at));
  for (const { from, to } of lines.flatMap((line) => line.periods ?? [])) {
    timeSet.add((from + to) / 2); // The cursor stops at an unknown period too.
  }
  for (const [index, { at }] of lines.entries()) {
    for (const { first } of runsOfLines[index].slice(1)) {
      timeSet.add((at[first - 1] + at[first]) / 2); // Each gap needs a time of its own.
    }
  }
  const times = [...timeSet].sort((a, b) => a - b);
  const positions = new Map(times.map((at, position) => [at, position]));

  const columns = lines.flatMap((line, index) => {
    const places = line.at.map((at) => positions.get(at) ?? 0);
    const blank = Array(times.length).fill(null);
    for (const { first, last } of runsOfLines[index]) {
      blank.fill(undefined, places[first], places[last]);
    }
    const valueLists = line.max && line.min ? [line.mean, line.max, line.min] : [line.mean];
    return valueLists.map((values) => placeValues(values, places, blank));
  });
  return { times, columns };
}

/**
 * @param {number[]} values
 * @param {number[]} places
 * @param {(number | null | undefined)[]} blank
 */
function placeValues(values, places, blank) {
  const column = [...blank];
  for (const [index, place] of places.entries()) {
    column[place] = values[index];
  }
  return column;
}

/**
 * @template {{ from: number, to: number }} T
 * @param {T[]} periods
 * @param {number | null} time
 */
export function findPeriod(periods, time) {
  return periods.find(({ from, to }) => time != null && from <= time && time < to);
}

/**
 * Return the line's period at `time`, or else its nearest point, unless it has a gap there.
 * No day stands in for another.
 * @param {Line} line
 * @param {number} time
 * @returns {Period | undefined}
 */
export function getSampleAt(line, time) {
  const { at, periods, shape, step = 0 } = line;
  const period = findPeriod(periods ?? [], time);
  if (period || shape || step >= DAY_S) {
    return period;
  }

  const next = at.findIndex((other) => other >= time);
  if (at[next] !== time && (next <= 0 || at[next] - at[next - 1] > getIntervalMax(at))) {
    return undefined;
  }
  const index = next === 0 || at[next] - time < time - at[next - 1] ? next : next - 1;
  const values = { value: line.mean[index], min: line.min?.[index], max: line.max?.[index] };
  return periods?.[index] ?? { from: at[index], to: at[index], ...values, quality: "measured" };
}

/**
 * @param {Line} line
 * @param {number} time
 */
export function getValueAt(line, time) {
  return getSampleAt(line, time)?.value ?? null;
}

/** @param {Line} line */
export function getLineId({ id, label }) {
  return id ?? label ?? "";
}

/**
 * Return the plots as they are to be drawn. A plot that lacks the isolated line keeps all of its own.
 * @template {{ lines: Line[] }} P
 * @param {P[]} plots
 * @param {string | null} id
 * @returns {P[]}
 */
export function isolateLine(plots, id) {
  return plots.map((plot) => {
    const lines = plot.lines.filter((line) => getLineId(line) === id);
    return lines.length ? { ...plot, lines } : plot;
  });
}

/**
 * Return the number that was stored or counted for a period, or null if its value is a mean or an estimate.
 * @param {Period | undefined} sample
 */
export function getExactValue(sample) {
  if (!sample || sample.quality === "estimated" || sample.min !== sample.max) {
    return null;
  }
  return sample.min ?? sample.value; // The mean of equal values has the noise of their sum.
}
