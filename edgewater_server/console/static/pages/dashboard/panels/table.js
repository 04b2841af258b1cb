// The panel with a job's rows. The server sorts them, because the page has only the first. The URL holds the order.

import { countOf, formatFixed, formatValue } from "../../../shared/numbers.js";
import { html } from "../../../shared/preact.js";
import { loadStyles } from "../../../shared/styles.js";
import { Table } from "../../../shared/table.js";
import { deviceLink, mark, onPhone, safeText } from "../../../shared/text.js";
import { changeUrl, useUrlParams } from "../../../shared/url.js";
import { Button, handleValue } from "../../../shared/widgets.js";
import { formatOrder, NEWEST_FIRST, parseOrder } from "../table_orders.js";
import { Body, emptyNote } from "./body.js";
import { chooseFormat } from "./table_cells.js";

/** @import { Column } from "../../../shared/table.js" */
/** @import { Order } from "../table_orders.js" */
/** @typedef {Order & { change: (part: Partial<Order>) => void }} Sorting */

/** @type {Api.TableColumn} */
const DEVICE = { name: "device", number: false, kind: "text" };
/** The directions of each kind of column, beginning with that of the first click. */
const DIRECTIONS = {
  number: { desc: "highest first", asc: "lowest first" },
  duration: { desc: "highest first", asc: "lowest first" },
  timestamp: { desc: "newest first", asc: "oldest first" },
  date: { desc: "newest first", asc: "oldest first" },
  text: { asc: "A to Z", desc: "Z to A" },
};

await loadStyles(new URL("../../../styles/table_panel.css", import.meta.url));

/** @param {Api.TableColumn} column */
function getHeading({ name }) {
  return name === "ts" ? "time" : name.replaceAll("_", " ").trim() || name;
}

/** @param {Api.TableColumn} column */
function listOrders({ name, kind }) {
  return Object.entries(DIRECTIONS[kind]).map(([direction, words]) => ({ order: `${direction}:${name}`, words }));
}

/**
 * Return null in the editor, whose panels have no place in a stored dashboard yet.
 * @param {Api.Panel} panel
 * @param {Api.DashboardData | undefined} answer
 * @returns {Sorting | null}
 */
function useSorting(panel, answer) {
  const params = useUrlParams();
  if (!answer?.id) {
    return null;
  }
  const index = answer.dashboard.panels.indexOf(panel);
  const key = `sort.${answer.table_names?.[index]}`;
  const chosen = parseOrder(params.get(key) ?? NEWEST_FIRST);
  const change = (/** @type {Partial<Order>} */ part) => {
    const text = formatOrder({ ...chosen, ...part });
    changeUrl([key], text === NEWEST_FIRST ? {} : { [key]: text });
    document.getElementById("board")?.children[index].querySelector(".content")?.scrollTo({ top: 0 });
  };
  return { ...chosen, change };
}

/**
 * @param {Api.TableColumn} column
 * @param {Sorting | null} sorting
 * @returns {Pick<Column<Api.TableRow>, "heading" | "sort">}
 */
function describeHeader(column, sorting) {
  const heading = safeText(getHeading(column));
  if (!sorting) {
    return { heading };
  }
  const [first, second] = listOrders(column);
  const next = sorting.order === first.order ? second : first;
  const onClick = () => sorting.change({ order: next.order });
  const button = html`<${Button} class="sort" title="Sort: ${next.words}" onClick=${onClick}>${heading}<//>`;

  const isSorted = [first.order, second.order].includes(sorting.order);
  const direction = sorting.order.startsWith("asc:") ? "ascending" : "descending";
  return { heading: [button, onPhone(heading)], sort: isSorted ? direction : undefined };
}

/** @param {{ columns: Api.TableColumn[], sorting: Sorting }} props */
function SortMenu({ columns, sorting }) {
  const options = columns.flatMap((column) =>
    listOrders(column).map(({ order, words }) => html`<option value=${order}>${getHeading(column)}, ${words}</option>`),
  );
  const choose = handleValue((order) => sorting.change({ order }));
  return html`
    <label class="sort-menu">
      Sort by
      <select value=${sorting.order} onChange=${choose}>${options}</select>
    </label>
  `;
}

/** @param {{ count: number, sorting: Sorting }} props */
function BeyondFirst({ count, sorting: { isBeyondFirst, change } }) {
  return html`
    <label class="beyond-first">
      <input type="checkbox" checked=${isBeyondFirst} onChange=${() => change({ isBeyondFirst: !isBeyondFirst })} />
      Rows beyond limits first (${formatFixed(count)})
    </label>
  `;
}

/**
 * Say how many rows are listed, and how many of the others are beyond their limits.
 * @param {Api.TableResult} result
 * @param {number} hiddenRows The last ones, for which a wall display has no room.
 */
function describeMissing({ rows, more, beyond }, hiddenRows) {
  const shown = rows.slice(0, rows.length - hiddenRows);
  const missing = beyond - shown.filter(({ states }) => states.includes("low") || states.includes("high")).length;
  const listed = `This list has the first ${formatFixed(shown.length)} of ${countOf(rows.length + more, "row")}.`;
  if (missing <= 0) {
    return listed;
  }
  return `${listed} Among the others ${missing === 1 ? "is" : "are"} ${countOf(missing, "row")} beyond the limits.`;
}

/**
 * Return which limit a cell is beyond, or nothing if it is within them.
 * @param {Api.TableRow["states"][number]} state
 * @param {(number | null)[]} limits
 */
function describeExcess(state, [low, high]) {
  if (state === "low") {
    return `below the limit of ${formatValue(low, [low])}`;
  }
  return state === "high" ? `above the limit of ${formatValue(high, [high])}` : "";
}

/**
 * @param {Api.TableResult} result
 * @param {number} index
 * @returns {(row: Api.TableRow) => Children}
 */
function makeCellView({ columns, rows, devices }, index) {
  const texts = rows.map(({ cells }) => cells[index]);
  const format = chooseFormat(columns[index], texts);

  return ({ device, cells, states }) => {
    const text = cells[index];
    if (!text) {
      return null;
    }
    const unit = devices[device].units[index];
    const limits = devices[device].limits[index];
    const excess = describeExcess(states[index], limits);
    const suffix = unit && [" ", html`<small>${safeText(unit)}</small>`];
    return html`
      ${index > 0 && onPhone([safeText(getHeading(columns[index])), " "])}
      <span class=${excess && "outside"} title=${excess ? `${text}, ${excess}` : text}>
        ${excess && mark("bad")}${safeText(format(text, limits))}${suffix}
      </span>
      ${excess && html`<span class="unseen">, ${excess}</span>`}
    `;
  };
}

/** @param {{ panel: Api.Panel, result: Api.TableResult, answer?: Api.DashboardData }} props */
export default function TablePanel({ panel, result, answer }) {
  const { columns, rows, devices, more, beyond, note } = result;
  const sorting = useSorting(panel, answer);

  /** @type {Column<Api.TableRow>[]} */
  const [time, ...named] = columns.map((column, index) => ({
    ...describeHeader(column, sorting),
    isNumber: column.number,
    isShort: column.number || !index,
    cell: makeCellView(result, index),
  }));
  const deviceColumn = {
    ...describeHeader(DEVICE, sorting),
    cell: (/** @type {Api.TableRow} */ { device }) => deviceLink(device, devices[device].label),
  };
  const table = html`<${Table} label="Rows" columns=${[time, deviceColumn, ...named]} rows=${rows} />`;
  const [timeColumn, ...otherColumns] = columns;
  const controls = sorting && [
    html`<${SortMenu} columns=${[timeColumn, DEVICE, ...otherColumns]} sorting=${sorting} />`,
    (beyond > 0 || sorting.isBeyondFirst) && html`<${BeyondFirst} count=${beyond} sorting=${sorting} />`,
  ];
  return html`
    ${rows.length > 0 && controls}
    <${Body}
      source=${result}
      leftOut=${more}
      describeMissing=${(/** @type {number} */ hiddenRows) => describeMissing(result, hiddenRows)}
      notes=${[more > 0 && "The download has all rows.", note]}
    >
      ${rows.length ? table : emptyNote("No rows in this time range")}
    <//>
  `;
}
