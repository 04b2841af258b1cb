// The panel with a job's rows.

import { formatFixed } from "../../../shared/numbers.js";
import { html } from "../../../shared/preact.js";
import { loadStyles } from "../../../shared/styles.js";
import { Table } from "../../../shared/table.js";
import { deviceLink, onPhone, safeText } from "../../../shared/text.js";
import { zone } from "../../../shared/time.js";
import { Body, emptyNote } from "./body.js";
import { makeCellFormat, parseNumber } from "./cells.js";

/** @import { Column } from "../../../shared/table.js" */

const DECIMALS = [0, 1, 2, 3, 4, 5, 6];

await loadStyles(new URL("../../../styles/table_panel.css", import.meta.url));

/**
 * Return the format of a column. One that the job has rounded, such as a price, keeps all its decimals.
 * @param {Api.TableResult} result
 * @param {number} index
 * @returns {(text: string) => string}
 */
function chooseFormat({ columns, rows }, index) {
  const cells = rows.map((row) => row.cells);
  const numbers = columns[index].number ? cells.flatMap((row) => parseNumber(row[index]) ?? []) : [];
  const isRoundedTo = (/** @type {number} */ count) =>
    numbers.every((number) => Number(number.toFixed(count)) === Number(number.toPrecision(12)));
  const decimals = DECIMALS.find(isRoundedTo);
  if (!decimals) {
    return makeCellFormat({ columns, rows: cells }, index, zone);
  }
  return (text) => (parseNumber(text) == null ? text : formatFixed(parseNumber(text), decimals));
}

/** @param {{ result: Api.TableResult }} props */
export default function TablePanel({ result }) {
  const { rows, devices, more, note } = result;
  /** @type {Column<Api.TableRow>[]} */
  const [time, ...named] = result.columns.map(({ name, number }, index) => {
    const format = chooseFormat(result, index);
    const cell = (/** @type {Api.TableRow} */ { device, cells: { [index]: text } }) => {
      const unit = text && devices[device].units[index];
      const suffix = unit && [" ", html`<small>${safeText(unit)}</small>`];
      const label = text && index > 0 && onPhone([safeText(name), " "]);
      return html`${label}<span title=${text}>${safeText(format(text))}${suffix}</span>`;
    };
    return { heading: index ? safeText(name) : "time", isNumber: number, isShort: number || !index, cell };
  });
  const deviceColumn = {
    heading: "device",
    cell: (/** @type {Api.TableRow} */ { device }) => deviceLink(device, devices[device].label),
  };
  const table = html`<${Table} label="Rows" columns=${[time, deviceColumn, ...named]} rows=${rows} />`;
  return html`
    <${Body} source=${result} leftOut=${more} notes=${[more > 0 && "The download has all rows.", note]}>
      ${rows.length ? table : emptyNote("No rows in this time range")}
    <//>
  `;
}
