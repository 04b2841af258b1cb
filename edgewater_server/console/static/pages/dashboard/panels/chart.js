// The panel with a chart of readings, and the plots with a legend that SQL panels use too.

import { CounterUse } from "../../../shared/counter_use.js";
import { describePeriod, explainParts, placeLine } from "../../../shared/line_periods.js";
import { findPeriod, getSampleAt, getValueAt, isolateLine, lineFromBuckets } from "../../../shared/lines.js";
import { formatDuration } from "../../../shared/numbers.js";
import { Plot } from "../../../shared/plot.js";
import { LineKey, useIsolation } from "../../../shared/plot_legend.js";
import { html, useContext, useMemo, useState } from "../../../shared/preact.js";
import { explainPeriods, lineFromCounter, lineFromStates, nameHeldState } from "../../../shared/reading_kinds.js";
import { getStateColour } from "../../../shared/state_colours.js";
import { listStateKeys, StateTimeline } from "../../../shared/state_timeline.js";
import { useIsEditor } from "../../../shared/status.js";
import { Age, mark, safeText, valueWithUnit } from "../../../shared/text.js";
import { isBeyond } from "../../../shared/value_tiles.js";
import { IsolationKey } from "../isolation.js";
import { Body, emptyNote } from "./body.js";
import { hasEnded, rowDate, sumReach } from "./dates.js";
import { ShowAll } from "./show_all.js";

/** @import { Line } from "../../../shared/lines.js" */
/** @import { Isolation } from "../../../shared/plot_legend.js" */
/** @import { PlotData } from "../../../shared/plot_options.js" */
/** @import { Span } from "../../../shared/time_range.js" */
/** @typedef {{ low?: number | null, high?: number | null }} Limits */
/** @typedef {{ label: string, unit: string, when: Children, meanS?: number, counter?: Api.Counter }} Legend */
/** @typedef {Line & Legend} LabelledLine */
/** @typedef {Omit<PlotData, "lines"> & { caption: string, lines: LabelledLine[] }} LabelledPlot */

/**
 * Say if a line's value is the mean of an interval, so that nobody takes it for the current one.
 * @param {LabelledLine} line
 * @param {number | null} cursorAt
 */
function describeMean({ periods = [], shape, meanS }, cursorAt) {
  const step = findPeriod(periods, cursorAt) ?? periods.at(-1);
  const seconds = shape && step && step.min !== step.max ? step.to - step.from : meanS;
  const text = step?.part ? `mean, ${step.part}` : `${formatDuration(seconds ?? 0)} mean`;
  return seconds && html`<span class="mean">${text}</span>`;
}

/**
 * Shows the value under the cursor, or else the last one with its age or date.
 * @param {{ line: LabelledLine, plot: LabelledPlot, isolation: Isolation, cursorAt: number | null }} props
 */
function LegendItem({ line, plot: { lines, limits }, isolation, cursorAt }) {
  const lastValue = line.shape ? line.periods?.at(-1)?.value : line.mean.at(-1);
  const value = cursorAt == null ? (lastValue ?? null) : getValueAt(line, cursorAt);
  const isOutside = isBeyond(value, line);
  const text = line.shape && value == null ? "unknown" : valueWithUnit(value, line.unit, limits, line.readingName);
  const figure = line.counter
    ? html`<${CounterUse} counter=${line.counter} unit=${line.unit} cursorAt=${cursorAt} />`
    : html`<span class="ink">${isOutside && mark("bad")}${text}</span>`;
  return html`
    <li class=${isOutside ? "outside" : ""}>
      <${LineKey} line=${line} among=${lines} isolation=${isolation} />
      ${figure}
      ${value != null && describeMean(line, cursorAt)}
      ${isOutside && html`<span class="unseen">out of limits</span>`}
      ${cursorAt == null && line.when}
    </li>
  `;
}

/**
 * @param {LabelledPlot[]} plots
 * @param {number} cursorAt
 */
function describeCursor(plots, cursorAt) {
  return describePeriod(getSampleAt(plots[0].lines[0], cursorAt) ?? { from: cursorAt, to: cursorAt });
}

/** @param {{ plots: LabelledPlot[], onZoom?: ((span: Span) => void) | null }} props */
export function Plots({ plots, onZoom }) {
  const [cursorAt, setCursorAt] = useState(/** @type {number | null} */ (null));
  const [drawn, isolation] = useIsolation(plots, useContext(IsolationKey));
  const charts = drawn.map(
    (plot) => html`
      ${
        (plots.length > 1 || plot.lines[0].counter) &&
        plot.caption &&
        html`<p class="caption">${safeText(plot.caption)}</p>`
      }
      <${Plot} label="${plot.caption || "Values"} over time" data=${plot} onZoom=${onZoom} onCursor=${setCursorAt} />
    `,
  );
  const items = plots.flatMap((plot) =>
    plot.lines.map(
      (line) => html`<${LegendItem} line=${line} plot=${plot} isolation=${isolation} cursorAt=${cursorAt} />`,
    ),
  );
  return html`
    ${charts}
    ${cursorAt != null && html`<p class="cursor-time">${describeCursor(drawn, cursorAt)}</p>`}
    <ul class="legend rows">${items}</ul>
  `;
}

/**
 * Return the limits that all of the lines have in common.
 * @param {Limits[]} readings
 */
function findCommonLimits(readings) {
  const [{ low, high }] = readings;
  const common = [
    readings.every((other) => other.low === low) ? low : null,
    readings.every((other) => other.high === high) ? high : null,
  ];
  return common.filter((limit) => limit != null);
}

/** @param {Api.ChartResult} result */
function listReadings({ lines, states = [], counters = [] }) {
  return [...lines, ...states, ...counters];
}

/** @param {Api.Reading} reading */
function identifyReading({ device, name }) {
  return `${device}:${name}`;
}

/**
 * Return the device and the name of each reading on the screen, or null if the chart has no line `isolatedId`.
 * @param {Api.ChartResult} result
 * @param {string} isolatedId
 */
export function listShownReadings(result, isolatedId) {
  const plots = buildPlots(result);
  const all = plots.flatMap(({ lines }) => lines);
  if (!all.some(({ id }) => id === isolatedId)) {
    return null;
  }
  const drawn = isolateLine(plots, isolatedId).flatMap(({ lines }) => lines);
  const hiddenIds = all.filter((line) => !drawn.includes(line)).map(({ id }) => id);
  const shown = listReadings(result).filter((reading) => !hiddenIds.includes(identifyReading(reading)));
  return shown.map(({ device, name }) => [device, name]);
}

/**
 * Return as much of a reading's device and name as tells it from the others.
 * @param {Api.Reading} reading
 * @param {Api.Reading[]} readings
 */
function labelReading({ label, name }, readings) {
  const hasManyDevices = new Set(readings.map((other) => other.device)).size > 1;
  const hasManyNames = new Set(readings.map((other) => other.name)).size > 1;
  return [(hasManyDevices || !hasManyNames) && label, hasManyNames && name].filter(Boolean).join(" ");
}

/**
 * Return the age or the date of a line's last value.
 * @param {ReturnType<typeof listReadings>[number]} reading
 * @param {Api.ChartResult} result
 */
function describeLastTime(reading, result) {
  if ("steps" in reading) {
    return null; // A state holds until the end of the range.
  }
  if ("bars" in reading) {
    if (result.is_job_result) {
      return sumReach(reading.last_at);
    }
    return !hasEnded(result) && html`<${Age} at=${reading.last_at} />`;
  }

  const lastAt = reading.at[reading.at.length - 1];
  return result.is_job_result || hasEnded(result) ? rowDate(lastAt) : html`<${Age} at=${lastAt + result.step} />`;
}

/**
 * @param {Api.ChartResult} result
 * @returns {LabelledLine[]}
 */
function buildLines(result) {
  const readings = listReadings(result);
  const drawn = readings.filter((reading) => !("steps" in reading) || reading.is_numeric);
  return drawn.map((reading, style) => {
    const legend = {
      id: identifyReading(reading),
      label: labelReading(reading, readings),
      readingName: reading.name,
      unit: reading.unit,
      when: describeLastTime(reading, result),
    };
    const limits = { low: reading.low, high: reading.high };
    if ("bars" in reading) {
      return { ...placeLine(lineFromCounter(reading, style), result), ...legend, counter: reading };
    }
    if ("steps" in reading) {
      return { ...placeLine(lineFromStates(reading, style), result), ...legend, ...limits };
    }
    const meanS = reading.count.some((count) => count > 1) ? result.step : undefined;
    const line = lineFromBuckets(reading, result.from, style);
    // A job's line has rows with their own times, and no buckets.
    return { ...(result.is_job_result ? line : placeLine(line, result)), ...legend, ...limits, meanS };
  });
}

/**
 * Readings with different units get a plot each, because they cannot share an axis. So does the use of counters.
 * @param {Api.ChartResult} result
 * @returns {LabelledPlot[]}
 */
function buildPlots(result) {
  const lines = buildLines(result);
  const getCaption = (/** @type {LabelledLine} */ { unit, counter }) =>
    counter ? `${unit || (result.is_job_result ? "Sum" : "Use")} per ${counter.every}` : unit;
  return [...new Set(lines.map(getCaption))].map((caption) => {
    const members = lines.filter((line) => getCaption(line) === caption);
    return { caption, limits: findCommonLimits(members), lines: members, from: result.from, to: result.to };
  });
}

/**
 * Texts have no place on an axis, so such states get a timeline each.
 * @param {{ result: Api.ChartResult }} props
 */
function TextStates({ result }) {
  const histories = result.states?.filter((history) => !history.is_numeric) ?? [];
  const states = histories.flatMap(({ durations, colors }) =>
    durations.map(([state]) => ({ name: nameHeldState(state, false), color: getStateColour(state, colors) })),
  );
  const rows = histories.map(
    (history) => html`
      <li>
        <p class="caption">${safeText(labelReading(history, listReadings(result)))}</p>
        <${StateTimeline} history=${history} grid=${result} />
      </li>
    `,
  );
  const legend = html`<ul class="legend state-keys repeated">${listStateKeys(states)}</ul>`;
  return rows.length > 0 && html`<ul class="text-states rows">${rows}</ul>${rows.length > 1 && legend}`;
}

/**
 * @param {object} props
 * @param {Api.Panel} props.panel
 * @param {Api.ChartResult} props.result
 * @param {Api.DashboardData} [props.answer]
 * @param {(span: Span) => void} [props.onZoom]
 */
export function ChartPanel({ panel, result, answer, onZoom }) {
  const isEditor = useIsEditor();
  const plots = useMemo(() => buildPlots(result), [result]);
  const { more, urgent, note } = result;
  const lines = listReadings(result);
  // With several readings of one device, the legend has only the readings' names.
  const first = lines.at(0);
  const isOfOneDevice = lines.length > 1 && lines.every(({ device }) => device === first?.device);
  const deviceNote =
    first && isOfOneDevice && first.device !== answer?.device && !panel.title.includes(first.label) && first.label;
  const notes = [note, explainParts(plots.flatMap((plot) => plot.lines)), explainPeriods(result, isEditor), deviceNote];
  return html`
    <${Body} source=${result} leftOut=${more} urgent=${urgent} shown=${lines.length} notes=${notes}>
      ${plots.length > 0 && html`<${Plots} plots=${plots} onZoom=${onZoom} />`}
      <${TextStates} result=${result} />
      ${!lines.length && emptyNote("No values in this time range")}
    <//>
    <${ShowAll} result=${result} />
  `;
}
