// The panel with a chart of readings, and the plots with a legend that SQL panels use too.

import { getValueAt, lineFromBuckets } from "../../../shared/lines.js";
import { Plot, swatch } from "../../../shared/plot.js";
import { html, useMemo, useState } from "../../../shared/preact.js";
import { Age, mark, safeText, valueWithUnit } from "../../../shared/text.js";
import { formatDateAndTime } from "../../../shared/time.js";
import { isBeyond } from "../../../shared/value_tiles.js";
import { Body, emptyNote } from "./body.js";

/** @import { Line } from "../../../shared/lines.js" */
/** @import { PlotData } from "../../../shared/plot_options.js" */
/** @import { Span } from "../../../shared/time_range.js" */
/** @typedef {{ low?: number | null, high?: number | null }} Limits */
/** @typedef {Line & Limits & { label: string, unit: string, measuredUntil: number | null }} LabelledLine */
/** @typedef {Omit<PlotData, "lines"> & { caption: string, lines: LabelledLine[] }} LabelledPlot */

/**
 * Shows the value under the cursor, or else the last one with its age.
 * @param {{ line: LabelledLine, limits?: number[], cursorAt: number | null }} props
 */
function LegendItem({ line, limits, cursorAt }) {
  const value = cursorAt == null ? (line.mean.at(-1) ?? null) : getValueAt(line, cursorAt);
  const isOutside = isBeyond(value, line);
  return html`
    <li class=${isOutside ? "outside" : ""}>
      ${swatch(line.style)}${safeText(line.label || "(no name)")}
      <span class="ink">${isOutside && mark("bad")}${valueWithUnit(value, line.unit, limits)}</span>
      ${isOutside && html`<span class="unseen">out of limits</span>`}
      ${cursorAt == null && html`<${Age} at=${line.measuredUntil} />`}
    </li>
  `;
}

/** @param {{ plots: LabelledPlot[], onZoom?: ((span: Span) => void) | null }} props */
export function Plots({ plots, onZoom }) {
  const [cursorAt, setCursorAt] = useState(/** @type {number | null} */ (null));
  const charts = plots.map(
    (plot) => html`
      ${plots.length > 1 && plot.caption && html`<p class="caption">${safeText(plot.caption)}</p>`}
      <${Plot} label="${plot.caption || "Values"} over time" data=${plot} onZoom=${onZoom} onCursor=${setCursorAt} />
    `,
  );
  const items = plots.flatMap(({ lines, limits }) =>
    lines.map((line) => html`<${LegendItem} line=${line} limits=${limits} cursorAt=${cursorAt} />`),
  );
  return html`
    ${charts}
    ${cursorAt != null && html`<p class="cursor-time">${formatDateAndTime(cursorAt)}</p>`}
    <ul class="legend rows">${items}</ul>
  `;
}

/**
 * Return the limits that all of the lines have in common.
 * @param {Api.Reading[]} readings
 */
function findCommonLimits(readings) {
  const [{ low, high }] = readings;
  const common = [
    readings.every((other) => other.low === low) ? low : null,
    readings.every((other) => other.high === high) ? high : null,
  ];
  return common.filter((limit) => limit != null);
}

/**
 * Readings with different units get a plot each, because they cannot share an axis.
 * @param {Api.ChartResult} result
 * @returns {LabelledPlot[]}
 */
function buildPlots({ lines, from, to, step }) {
  const hasManyDevices = new Set(lines.map(({ device }) => device)).size > 1;
  const hasManyNames = new Set(lines.map(({ name }) => name)).size > 1;
  const getLabel = (/** @type {Api.Reading} */ { label, name }) =>
    [(hasManyDevices || !hasManyNames) && label, hasManyNames && name].filter(Boolean).join(" ");
  return [...new Set(lines.map(({ unit }) => unit))].map((unit) => {
    const members = lines.filter((line) => line.unit === unit);
    const labelled = members.map((line) => ({
      ...lineFromBuckets(line, from, lines.indexOf(line)),
      label: getLabel(line),
      unit,
      low: line.low,
      high: line.high,
      measuredUntil: line.at[line.at.length - 1] + step,
    }));
    return { caption: unit, limits: findCommonLimits(members), lines: labelled, from, to };
  });
}

/**
 * @param {object} props
 * @param {Api.Panel} props.panel
 * @param {Api.ChartResult} props.result
 * @param {Api.DashboardData} [props.answer]
 * @param {(span: Span) => void} [props.onZoom]
 */
export function ChartPanel({ panel, result, answer, onZoom }) {
  const plots = useMemo(() => buildPlots(result), [result]);
  const { lines, more, urgent, note } = result;
  // With several readings of one device, the legend has only the readings' names.
  const first = lines.at(0);
  const isOfOneDevice = lines.length > 1 && lines.every(({ device }) => device === first?.device);
  const deviceNote =
    first && isOfOneDevice && first.device !== answer?.device && !panel.title.includes(first.label) && first.label;
  return html`
    <${Body} source=${result} leftOut=${more} urgent=${urgent} shown=${lines.length} notes=${[note, deviceNote]}>
      ${plots.length ? html`<${Plots} plots=${plots} onZoom=${onZoom} />` : emptyNote("No values in this time range")}
    <//>
  `;
}
