// The result of a query: a table that can be sorted, a chart, downloads, and saving as a panel.

import { download } from "../../shared/api.js";
import { quoteForShell, withDirectory } from "../../shared/commands.js";
import { settle } from "../../shared/hooks.js";
import { showToast } from "../../shared/messages.js";
import { countOf, formatFixed } from "../../shared/numbers.js";
import { loadOnDemand } from "../../shared/on_demand.js";
import { Plot } from "../../shared/plot.js";
import { Legend, useIsolation } from "../../shared/plot_legend.js";
import { html, useMemo, useState } from "../../shared/preact.js";
import { buildQueryPlots, coverTimes } from "../../shared/query_plots.js";
import { useIsEditor } from "../../shared/status.js";
import { Table } from "../../shared/table.js";
import { deviceLink, safeText } from "../../shared/text.js";
import { configuredZone, zone } from "../../shared/time.js";
import { changeUrl, useUrlParams } from "../../shared/url.js";
import { Button, Choice, ErrorNotice, Warnings } from "../../shared/widgets.js";
import { Bars } from "../dashboard/panels/bars.js";
import { makeTimeFormat } from "./text.js";
import { ValueCell } from "./value_cell.js";

/** @import { Store } from "../../shared/store.js" */
/** @import { Column } from "../../shared/table.js" */
/** @import { Selection } from "../dashboard/data.js" */
/** @import { Sort } from "./text.js" */
/** @typedef {Api.PageResult & { typedSql: string, sort: Sort | null, selection: Selection }} Result */

const SavePanelDialog = loadOnDemand("The dialog", async () => (await import("./save_panel.js")).SavePanelDialog);
const DOWNLOADS = { xlsx: "Excel", csv: "CSV" };
const VIEWS = [
  [false, "Table"],
  [true, "Chart"],
];

/**
 * Return the function that shows the cells of one column.
 * @param {Result} result
 * @param {number} index
 * @returns {Column<(string | null)[]>["cell"]}
 */
function makeCell({ columns, rows, large_values: values }, index) {
  const { name, is_time: isTime } = columns[index];
  const formatTime =
    isTime &&
    makeTimeFormat(
      rows.map((row) => row[index]),
      zone,
    );
  return ({ [index]: text }, rowIndex) => {
    const value = values[`${rowIndex}:${index}`];
    if (text === null) {
      return html`<i class="soft">NULL</i>`;
    }
    if (value) {
      return html`<${ValueCell} value=${value} name=${name} text=${text} />`;
    }
    if (formatTime) {
      return html`<span title=${text}>${formatTime(text)}</span>`;
    }
    return name === "device" && text ? deviceLink(text) : safeText(text);
  };
}

/** @param {{ result: Result, isLakeEmpty: boolean, onSort: (column: number) => void }} props */
function ResultTable({ result, isLakeEmpty, onSort }) {
  const { columns, rows, count, sort, large_values_left_out: leftOut } = result;
  const direction = sort?.isDescending ? "descending" : "ascending";
  /** @type {Column<(string | null)[]>[]} */
  const tableColumns = columns.map(({ name, number }, index) => ({
    heading: html`<${Button} title="Sort" onClick=${() => onSort(index)}>${safeText(name || "(no name)")}<//>`,
    isNumber: number,
    sort: sort?.column === index ? direction : undefined,
    cell: makeCell(result, index),
  }));
  const leftOutNote = `${countOf(leftOut, "large value")} could not be loaded. Select fewer rows to open all of them.`;
  const empty = isLakeEmpty
    ? html`No device has sent anything yet. <a href="./">Show the first steps</a>`
    : "No rows match.";
  return html`
    <div class="wide" tabindex="0" role="region" aria-label="Result">
      <${Table} label="Rows" columns=${tableColumns} rows=${rows} empty=${empty} folds=${false} />
    </div>
    ${count > rows.length && html`<p class="soft">Showing the first ${rows.length}. A download has all rows.</p>`}
    ${leftOut > 0 && html`<p class="soft">${leftOutNote}</p>`}
  `;
}

/** @param {{ result: Result }} props */
function ResultChart({ result }) {
  const plots = useMemo(() => {
    const built = buildQueryPlots(result);
    return built.map(({ name, lines }) => ({
      name,
      lines: lines.map((line) => ({ ...line, label: lines.length > 1 ? line.name : line.name || name })),
      ...coverTimes(built),
    }));
  }, [result]);
  const [drawn, isolation] = useIsolation(plots);
  const charts = plots.map(
    ({ name, lines }, index) => html`
      <h3>${safeText(name)}</h3>
      <${Plot} label="${name} over time" data=${drawn[index]} />
      ${lines.some((line) => line.name) && html`<${Legend} lines=${lines} isolation=${isolation} />`}
    `,
  );
  const { rows, left_out: leftOut } = result.chart;
  return html`
    ${charts}
    <p class="soft small">
      ${result.count > rows && `Only the first ${formatFixed(rows)} rows are drawn. `}
      ${leftOut > 0 && `${countOf(leftOut, "more line")} not shown. `}
      Times are in ${zone}.
    </p>
  `;
}

/** @param {{ result: Result }} props */
function ResultBars({ result }) {
  const rows = result.rows.map((row) => row.map((text) => text ?? "NULL"));
  return html`
    <${Bars} result=${{ columns: result.columns, rows }} />
    ${result.count > rows.length && html`<p class="soft small">Only the first ${rows.length} rows are drawn.</p>`}
  `;
}

/**
 * Return the view of a panel that draws this result, or null if there is nothing to draw.
 * @param {Result} result
 */
function chooseDrawing({ chart, columns, rows }) {
  if (chart.plots.length) {
    return "chart";
  }
  return rows.length > 0 && columns.length > 1 && columns.some(({ number }) => number) ? "bars" : null;
}

/**
 * Return the command that writes the same file. The terminal has no values for a panel's parameters.
 * @param {Result} result
 * @param {string} file
 */
function describeCommand({ sql, parameters }, file) {
  if (parameters.length) {
    return undefined;
  }
  const zoneOption = configuredZone ? ` --timezone ${quoteForShell(configuredZone)}` : "";
  return withDirectory(`edgewater query ${quoteForShell(sql)}${zoneOption} --output ${file}`);
}

/** @param {{ result: Result, extension: string, onFinished: (error?: Error) => void, children: Children }} props */
function DownloadButton({ result, extension, onFinished, children }) {
  const [isBusy, setBusy] = useState(false);
  const save = async () => {
    const { sql, from, to, selection } = result;
    const params = from === undefined || to === undefined ? {} : { from, to, ...selection };
    setBusy(true);
    const { data: file, error } = await settle(download(extension, { sql }, params));
    setBusy(false);
    onFinished(error);
    if (file) {
      showToast(`Saved as ${file}`, describeCommand(result, file));
    }
  };
  return html`<${Button} disabled=${isBusy} onClick=${save}>${children}<//>`;
}

/** @param {{ result: Result, text: Store<string>, isLakeEmpty: boolean, onSort: (column: number) => void }} props */
export function QueryResult(props) {
  const { result, text } = props;
  const [downloadError, setDownloadError] = useState(/** @type {Error | undefined} */ (undefined));
  const [isSaving, setSaving] = useState(false);
  const drawing = chooseDrawing(result);
  const view = (useUrlParams().has("chart") && drawing) || "table";
  const isChart = view !== "table";
  const chooseView = (/** @type {boolean} */ wantsChart) => changeUrl(["chart"], wantsChart ? { chart: "" } : {});
  const downloads = Object.entries(DOWNLOADS).map(
    ([extension, name]) => html`
      <${DownloadButton} result=${result} extension=${extension} onFinished=${setDownloadError}>${name}<//>
    `,
  );
  // The result's own query also has the order that was chosen by a click on a column.
  const panelSql = text.value === result.typedSql ? result.sql : text.value;
  const dialog = html`
    <${SavePanelDialog} sql=${panelSql} firstView=${view} onClose=${() => setSaving(false)} />
  `;
  return html`
    <div class="bar">
      <h2 aria-live="polite">${result.more && "More than "}${countOf(result.count, "row")}</h2>
      <span class="soft">in ${formatFixed(result.seconds, 2)} s, as of transaction ${result.transaction}</span>
      <div class="bar end">
        ${drawing && html`<${Choice} label="Show as" options=${VIEWS} chosen=${isChart} onChoose=${chooseView} />`}
        ${downloads}
        ${useIsEditor() && html`<${Button} onClick=${() => setSaving(true)}>Save as a panel<//>`}
      </div>
    </div>
    <${ErrorNotice} error=${downloadError} />
    <${Warnings} sentences=${[...(result.note ? [result.note] : []), ...result.warnings]} />
    <${{ table: ResultTable, chart: ResultChart, bars: ResultBars }[view]} ...${props} />
    ${isSaving && dialog}
  `;
}
