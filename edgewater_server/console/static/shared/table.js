// Tables. On a phone each row folds into a small grid, so the roles are explicit to keep it a table for screen readers.

import { html } from "./preact.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {Children} heading
 * @property {(row: Row, index: number) => Children} cell
 * @property {"top-left" | "top-right" | "bottom-left" | "bottom-right" | "below" | "beside"} [slot]
 *   The cell's place on a phone. Without one, it is not shown there.
 * @property {boolean} [isNumber]
 * @property {boolean} [isShort] Whether the cell stays on one line.
 * @property {"ascending" | "descending"} [sort]
 */

/** @param {string} text */
export function hiddenHeading(text) {
  return html`<span class="unseen">${text}</span>`;
}

/**
 * @template Row
 * @param {Column<Row>} column
 */
function getCellClass({ slot, isNumber, isShort }) {
  return [slot, isNumber && "number", isShort && "short"].filter(Boolean).join(" ");
}

/**
 * @template Row
 * @param {object} props
 * @param {string} props.label
 * @param {Column<Row>[]} props.columns
 * @param {Row[]} props.rows
 * @param {Children} [props.empty]
 * @param {(row: Row) => unknown} [props.getKey] With it, a row keeps the focus when others come and go.
 * @param {boolean} [props.folds]
 */
export function Table({ label, columns, rows, empty = "None.", getKey, folds = true }) {
  if (!rows.length) {
    return html`<p class="soft">${empty}</p>`;
  }
  const headings = columns.map(
    ({ heading, isNumber, sort }) => html`
      <th role="columnheader" scope="col" class=${isNumber ? "number" : ""} aria-sort=${sort}>${heading}</th>
    `,
  );
  const body = rows.map(
    (row, index) => html`
      <tr role="row" key=${getKey?.(row) ?? index}>
        ${columns.map((column) => html`<td role="cell" class=${getCellClass(column)}>${column.cell(row, index)}</td>`)}
      </tr>
    `,
  );
  return html`
    <table role="table" class=${folds ? "folding" : ""} aria-label=${label}>
      <thead role="rowgroup"><tr role="row">${headings}</tr></thead>
      <tbody role="rowgroup">${body}</tbody>
    </table>
  `;
}
