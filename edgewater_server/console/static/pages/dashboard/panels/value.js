// The panel with the current value of a reading on each device.

import { html } from "../../../shared/preact.js";
import { valueTile } from "../../../shared/value_tiles.js";
import { Body, emptyNote } from "./body.js";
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
  return html`
    <${Body} source=${result} leftOut=${more} urgent=${urgent} shown=${values.length} notes=${[note, advice]}>
      ${values.length ? html`<ul class="${listClass} rows">${values.map(renderItem)}</ul>` : emptyNote("No value yet")}
    <//>
    <${ShowAll} result=${result} />
  `;
}

/** @param {{ result: Api.ValuesResult }} props */
export function ValuePanel({ result }) {
  return html`<${DeviceList} result=${result} listClass="values" renderItem=${valueTile} />`;
}
