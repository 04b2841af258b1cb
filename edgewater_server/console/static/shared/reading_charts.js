// What the charts of the pages Device and Charts need, and those of a dashboard do not.

import { DAY_S } from "./calendar.js";
import { clamp, countOf } from "./numbers.js";
import { resolveNow } from "./range_picker.js";
import { now, zone } from "./time.js";

/** @import { TimeRange } from "./time_range.js" */

/**
 * Return after how many seconds the charts of a range are loaded again. Past ranges get late rows too.
 * @param {TimeRange} range
 */
export function getRefreshInterval(range) {
  const { from, to } = resolveNow(range);
  return clamp((to - from) / 5000, now() - to > 60 ? 60 : 10, 600);
}

/**
 * Explain a chart whose buckets are `step` seconds long.
 * @param {number} step
 * @param {import("./chart_lines.js").Statistic} statistic
 */
export function explainChart(step, statistic = "mean") {
  if (statistic !== "mean") {
    return `Each point is the ${statistic === "min" ? "lowest" : "highest"} value of ${describeStep(step)}.`;
  }
  return `Each point is ${describeStep(step)}: the line is the mean, and the band goes from lowest to highest.`;
}

/** @param {number} step */
export function describeStep(step) {
  if (step >= DAY_S) {
    return `${countOf(step / DAY_S, "day")} (${zone})`;
  }
  if (step >= 3600) {
    return countOf(step / 3600, "hour");
  }
  return step >= 60 ? countOf(step / 60, "minute") : countOf(step, "second");
}
