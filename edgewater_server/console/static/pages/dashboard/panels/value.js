// The panel with the current value of a reading on each device.

import { html } from "../../../shared/preact.js";
import { ValueTile } from "../../../shared/value_tiles.js";
import { Body, emptyNote } from "./body.js";
import { rowDate } from "./dates.js";
import { ShowAll } from "./show_all.js";

/**
 * @param {object} props
 * @param {Api.ValuesResult} props.result
 * @param {string} props.listClass
 * @param {(item: Api.CurrentValue) => Children} props.renderItem
 * @param {string | false} [props.advice] It follows the server's note.
 */
export function DeviceList({ result, listClass, renderItem, advice }) {
  const { values, more, urgent, note } = result;
  const emptyText = result.is_job_result ? "No values in this time range" : "No value yet";
  return html`
    <${Body} source=${result} leftOut=${more} urgent=${urgent} shown=${values.length} notes=${[note, advice]}>
      ${values.length ? html`<ul class="${listClass} rows">${values.map(renderItem)}</ul>` : emptyNote(emptyText)}
    <//>
    <${ShowAll} result=${result} />
  `;
}

/** @param {{ result: Api.ValuesResult }} props */
export function ValuePanel({ result }) {
  const renderItem = (/** @type {Api.CurrentValue} */ item) =>
    html`<${ValueTile} key=${item.device} item=${item} date=${result.is_job_result && rowDate(item.at)} />`;
  return html`<${DeviceList} result=${result} listClass="values" renderItem=${renderItem} />`;
}
