// The panel with controls. Its data only names them, and they follow their state themselves.

import { ControlList } from "../../../shared/control_list.js";
import { html } from "../../../shared/preact.js";
import { Body, emptyNote } from "./body.js";

/** @param {{ result: Api.ControlsResult }} props */
export function ControlsPanel({ result: { targets, more, note } }) {
  return html`
    <${Body} leftOut=${more} notes=${[note]}>
      ${targets.length ? html`<${ControlList} targets=${targets} />` : emptyNote("No controls.")}
    <//>
  `;
}
