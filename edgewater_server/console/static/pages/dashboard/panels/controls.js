// The panel with controls. Its data only names them, and they follow their state themselves.

import { LazyActuators } from "../../../shared/lazy_actuators.js";
import { html } from "../../../shared/preact.js";
import { Body, emptyNote } from "./body.js";

/** @param {{ result: Api.ControlsResult }} props */
export function ControlsPanel({ result: { targets, more, note } }) {
  return html`
    <${Body} leftOut=${more} notes=${[note]}>
      ${targets.length ? html`<${LazyActuators} targets=${targets} />` : emptyNote("No controls.")}
    <//>
  `;
}
