// The panel with the result of a query: as a table, a chart, bars, or one number.

import { formatFixed } from "../../../shared/numbers.js";
import { html, useMemo } from "../../../shared/preact.js";
import { buildQueryPlots, coverTimes } from "../../../shared/query_plots.js";
import { Table } from "../../../shared/table.js";
import { Age, deviceLink, safeText } from "../../../shared/text.js";
import { now, zone } from "../../../shared/time.js";
import { Figure } from "../../../shared/value_tiles.js";
import { Bars } from "./bars.js";
import { Body, emptyNote } from "./body.js";
import { makeCellFormat, parseNumber } from "./cells.js";
import { Plots } from "./chart.js";
import { hasEnded, rowDate } from "./dates.js";

/** @import { Column } from "../../../shared/table.js" */
/** @import { Span } from "../../../shared/time_range.js" */
/** @import { LabelledPlot } from "./chart.js" */
/** @typedef {{ result: Api.SqlResult, notes: (string | false)[] }} ViewProps */

/** @param {ViewProps & { children: Children }} props */
function RowsBody({ result, notes, children }) {
  const allNotes = [...notes, result.more && "Further rows were not counted."];
  return html`<${Body} source=${result} leftOut=${result.count - result.rows.length} notes=${allNotes}>${children}<//>`;
}

/** @param {ViewProps} props */
function TableView({ result, notes }) {
  /** @type {Column<string[]>[]} */
  const columns = result.columns.map(({ name, number }, index) => {
    const format = makeCellFormat(result, index, zone);
    const cell = (/** @type {string[]} */ { [index]: text }) =>
      name === "device" && text ? deviceLink(text) : html`<span title=${text}>${safeText(format(text))}</span>`;
    return { heading: safeText(name || "(no name)"), isNumber: number, cell };
  });
  return html`
    <${RowsBody} result=${result} notes=${notes}>
      <${Table} label="Result" columns=${columns} rows=${result.rows} folds=${false} />
    <//>
  `;
}

/**
 * Shows the first number of the first row. A column called `unit` gives its unit.
 * @param {ViewProps} props
 */
function NumberView({ result, notes }) {
  const {
    columns,
    rows: [row],
    count,
  } = result;
  const index = Math.max(
    0,
    columns.findIndex(({ number }) => number),
  );
  const unit = row[columns.findIndex(({ name }) => name === "unit")] ?? "";
  const number = columns[index].number ? parseNumber(row[index]) : null;
  const value = number ?? (makeCellFormat(result, index, zone)(row[index]) || null);
  return html`
    <${Body} source=${result} notes=${[...notes, count > 1 && `This is the first of ${formatFixed(count)} rows.`]}>
      <ul class="values"><li><${Figure} value=${value} unit=${unit} name=${columns[index].name} /></li></ul>
    <//>
  `;
}

/**
 * @param {Api.SqlResult} result
 * @param {boolean} usesRange
 * @param {boolean} isBars
 * @returns {LabelledPlot[]}
 */
function buildPlots(result, usesRange, isBars) {
  const plots = buildQueryPlots(result);
  const { at } = plots[0].lines[0];
  const halfBar = isBars ? (at[at.length - 1] - at[0]) / (at.length - 1) / 2 || 0 : 0;
  // The axis covers the dashboard's range, so that it lines up with the other charts, and any rows outside of it.
  const span = coverTimes(plots, [
    at[0] - halfBar,
    at[at.length - 1] + halfBar,
    ...(usesRange ? [result.from, result.to] : []),
  ]);
  return plots.map((plot) => {
    const lines = plot.lines.map((line) => {
      const label = plots.length > 1 ? `${line.name} ${plot.name}`.trim() : line.name || plot.name;
      // A row's time is often the start of a bucket, and the bucket that is still open is often left out.
      const [before, last = before] = line.at.slice(-2);
      const age = now() - last > 2 * (last - before) && html`<${Age} at=${last} />`;
      const when = usesRange && hasEnded(result) ? rowDate(last) : age;
      return { ...line, label, readingName: label, unit: "", when };
    });
    return { caption: plot.name, lines, isBars, ...span };
  });
}

/** @param {ViewProps & { isBars: boolean, onZoom?: (span: Span) => void }} props */
function ChartView({ result, notes, isBars, onZoom }) {
  const usesRange = result.parameters.includes("from") || result.parameters.includes("to");
  const plots = useMemo(() => buildPlots(result, usesRange, isBars), [result, isBars]);
  const { rows, left_out: leftOut } = result.chart;
  const allNotes = [...notes, result.count > rows && `Only the first ${formatFixed(rows)} rows are drawn.`];
  return html`
    <${Body} source=${result} leftOut=${leftOut} notes=${allNotes}>
      <${Plots} plots=${plots} onZoom=${usesRange ? onZoom : null} />
    <//>
  `;
}

/**
 * Bars stand upright if each plot has one value for each time. Several would hide each other.
 * @param {Api.SqlResult} result
 */
function isOneSeriesOverTime({ chart: { plots } }) {
  const hasDistinctTimes = (/** @type {number[][]} */ points) =>
    new Set(points.map(([at]) => at)).size === points.length;
  return plots.length > 0 && plots.every(({ lines }) => lines.length === 1 && hasDistinctTimes(lines[0].points));
}

/**
 * @param {object} props
 * @param {Api.Panel} props.panel
 * @param {Api.SqlResult} props.result
 * @param {Api.DashboardData} [props.answer]
 * @param {(span: Span) => void} [props.onZoom]
 */
export function SqlPanel({ panel: { show, devices }, result, answer, onZoom }) {
  const selection = devices || answer?.device || answer?.site || answer?.devices || "all";
  const isUnfiltered = selection !== "all" && !result.parameters.includes("devices");
  const notes = [isUnfiltered && "Not filtered by the selected devices.", result.note];
  if (!result.rows.length) {
    return html`<${Body} source=${result} notes=${notes}>${emptyNote("No rows")}<//>`;
  }
  if (show === "number") {
    return html`<${NumberView} result=${result} notes=${notes} />`;
  }
  if ((show === "chart" && result.chart.plots.length) || (show === "bars" && isOneSeriesOverTime(result))) {
    return html`<${ChartView} result=${result} notes=${notes} isBars=${show === "bars"} onZoom=${onZoom} />`;
  }
  // As on the SQL page, a chart by hour or by month has bars.
  const hasLabels = result.columns.some((column) => column.is_key) && !result.columns.some((column) => column.is_time);
  if ((show === "bars" || (show === "chart" && hasLabels)) && result.columns.some(({ number }) => number)) {
    return html`<${RowsBody} result=${result} notes=${notes}><${Bars} result=${result} /><//>`;
  }
  const reasons = {
    table: false,
    bars: "Bars need a number column.",
    chart: "A chart needs a time column, a number column and at least two points.",
  };
  return html`<${TableView} result=${result} notes=${[...notes, reasons[show ?? "table"]]} />`;
}
