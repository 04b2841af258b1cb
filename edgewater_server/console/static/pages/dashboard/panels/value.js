// The panel with the current value of a reading on each device.

import { html } from "../../../shared/preact.js";
import { valueTile } from "../../../shared/value_tiles.js";
import { Body, emptyNote } from "./body.js";
import { ShowAll } from "./show_all.js";

/** @param {{ result: Api.ValuesResult, listClass: string, renderItem: (item: Api.CurrentValue) => Children }} props */
export function DeviceList({ result, listClass, renderItem }) {
  const { values, more, urgent, note } = result;
  return html`
    <${Body} source=${result} leftOut=${more} urgent=${urgent} shown=${values.length} notes=${[note]}>
      ${values.length ? html`<ul class="${listClass} rows">${values.map(renderItem)}</ul>` : emptyNote("No value yet")}
    <//>
    <${ShowAll} result=${result} />
  `;
}

/** @param {{ result: Api.ValuesResult }} props */
export function ValuePanel({ result }) {
  return html`<${DeviceList} result=${result} listClass="values" renderItem=${valueTile} />`;
}
