// The result of a query: a table that can be sorted, a chart, downloads, and saving as a panel.

import { download } from "../../shared/api.js";
import { quoteForShell, withDirectory } from "../../shared/commands.js";
import { settle } from "../../shared/hooks.js";
import { showToast } from "../../shared/messages.js";
import { countOf, formatFixed } from "../../shared/numbers.js";
import { Plot, swatch } from "../../shared/plot.js";
import { html, useMemo, useState } from "../../shared/preact.js";
import { buildQueryPlots, coverTimes } from "../../shared/query_plots.js";
import { useIsEditor } from "../../shared/status.js";
import { Table } from "../../shared/table.js";
import { deviceLink, safeText } from "../../shared/text.js";
import { configuredZone, zone } from "../../shared/time.js";
import { changeUrl, useUrlParams } from "../../shared/url.js";
import { Button, Choice, ErrorNotice, Warnings } from "../../shared/widgets.js";
import { SavePanelDialog } from "./save_panel.js";
import { ValueCell } from "./value_cell.js";

/** @import { Column } from "../../shared/table.js" */
/** @import { Sort } from "./text.js" */
/** @typedef {Api.QueryResult & { seconds: number, transaction: number, sql: string, sort: Sort | null }} Result */

const DOWNLOADS = { csv: "CSV", xlsx: "Excel" };
const VIEWS = [
  [false, "Table"],
  [true, "Chart"],
];

/**
 * @param {string} name
 * @param {string} text
 * @param {Api.LargeValue | undefined} value
 */
function formatCell(name, text, value) {
  if (value) {
    return html`<${ValueCell} value=${value} name=${name} text=${text} />`;
  }
  return name === "device" && text ? deviceLink(text) : safeText(text);
}

/** @param {{ result: Result, isLakeEmpty: boolean, onSort: (column: number) => void }} props */
function ResultTable({ result, isLakeEmpty, onSort }) {
  const { columns, rows, count, sort, large_values: values = {}, large_values_left_out: leftOut = 0 } = result;
  const direction = sort?.isDescending ? "descending" : "ascending";
  /** @type {Column<string[]>[]} */
  const tableColumns = columns.map(({ name, number }, index) => ({
    heading: html`<${Button} title="Sort" onClick=${() => onSort(index)}>${safeText(name || "(no name)")}<//>`,
    isNumber: number,
    sort: sort?.column === index ? direction : undefined,
    cell: (row, rowIndex) => formatCell(name, row[index], values[`${rowIndex}:${index}`]),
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
    return built.map(({ name, lines }) => ({ name, lines, ...coverTimes(built) }));
  }, [result]);
  const styles = new Map(plots.flatMap(({ lines }) => lines.map(({ name, style }) => [name, style])));
  const keys = [...styles].map(([name, style]) => html`<li>${swatch(style)}${safeText(name || "(no name)")}</li>`);
  const { rows, left_out: leftOut } = result.chart;
  return html`
    ${plots.map((plot) => html`<h3>${safeText(plot.name)}</h3><${Plot} label="${plot.name} over time" data=${plot} />`)}
    ${keys.length > 1 && html`<ul class="bar keys">${keys}</ul>`}
    <p class="soft small">
      ${result.count > rows && `Only the first ${formatFixed(rows)} rows are drawn. `}
      ${leftOut > 0 && `${countOf(leftOut, "more line")} not shown. `}
      Times are in ${zone}.
    </p>
  `;
}

/** @param {{ sql: string, extension: string, onFinished: (error?: Error) => void, children: Children }} props */
function DownloadButton({ sql, extension, onFinished, children }) {
  const [isBusy, setBusy] = useState(false);
  const save = async () => {
    setBusy(true);
    const { data: file, error } = await settle(download(extension, { sql }));
    setBusy(false);
    onFinished(error);
    if (!error) {
      const zoneOption = configuredZone ? ` --timezone ${quoteForShell(configuredZone)}` : "";
      showToast(
        `Saved as ${file}`,
        withDirectory(`edgewater query ${quoteForShell(sql)}${zoneOption} --output ${file}`),
      );
    }
  };
  return html`<${Button} disabled=${isBusy} onClick=${save}>${children}<//>`;
}

/** @param {{ result: Result, isLakeEmpty: boolean, onSort: (column: number) => void }} props */
export function QueryResult(props) {
  const { result } = props;
  const [downloadError, setDownloadError] = useState(/** @type {Error | undefined} */ (undefined));
  const [isSaving, setSaving] = useState(false);
  const hasChart = result.chart.plots.length > 0;
  const isChart = useUrlParams().has("chart") && hasChart;
  const chooseView = (/** @type {boolean} */ wantsChart) => changeUrl(["chart"], wantsChart ? { chart: "" } : {});
  const downloads = Object.entries(DOWNLOADS).map(
    ([extension, name]) => html`
      <${DownloadButton} sql=${result.sql} extension=${extension} onFinished=${setDownloadError}>${name}<//>
    `,
  );
  const dialog = html`
    <${SavePanelDialog} sql=${result.sql} firstView=${isChart ? "chart" : "table"} onClose=${() => setSaving(false)} />
  `;
  return html`
    <div class="bar">
      <h2 aria-live="polite">${result.more && "More than "}${countOf(result.count, "row")}</h2>
      <span class="soft">in ${formatFixed(result.seconds, 2)} s, as of transaction ${result.transaction}</span>
      <div class="bar end">
        ${hasChart && html`<${Choice} label="Show as" options=${VIEWS} chosen=${isChart} onChoose=${chooseView} />`}
        ${downloads}
        ${useIsEditor() && html`<${Button} onClick=${() => setSaving(true)}>Save as a panel<//>`}
      </div>
    </div>
    <${ErrorNotice} error=${downloadError} />
    <${Warnings} sentences=${result.note ? [result.note] : []} />
    <${isChart ? ResultChart : ResultTable} ...${props} />
    ${isSaving && dialog}
  `;
}
