// The way to the devices that a panel has left out. The choice is kept in the URL, and applies to all panels.

import { html } from "../../../shared/preact.js";
import { changeUrl } from "../../../shared/url.js";
import { Button } from "../../../shared/widgets.js";

export const ROWS_MAX = 200;

/** @param {{ result: Api.ValuesResult | Api.ChartResult }} props */
export function ShowAll({ result }) {
  if (!result.more) {
    return null;
  }
  if (!("values" in result) || result.values.length >= ROWS_MAX) {
    return html`<p class="show-all caption">Select fewer devices to see the others.</p>`;
  }

  const count = result.values.length + result.more;
  const text = count > ROWS_MAX ? `Show the first ${ROWS_MAX}` : `Show all ${count}`;
  return html`<${Button} class="show-all" onClick=${() => changeUrl(["all"], { all: "" })}>${text}<//>`;
}
