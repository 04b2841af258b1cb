// A cell of a query's result that has an array or bytes. A picture or an array opens in a dialog.

import { describeValue, isPicture, Picture, ValueDownload, ValueView } from "../../shared/large_values.js";
import { html, useState } from "../../shared/preact.js";
import { safeText } from "../../shared/text.js";
import { Button, Dialog } from "../../shared/widgets.js";

const THUMBNAIL_PIXELS = 48;

/** @param {{ value: Api.LargeValue, name: string, text: string }} props */
export function ValueCell({ value, name, text }) {
  const [isOpen, setOpen] = useState(false);
  if (value.kind === "bytes") {
    return html`<span class="large-value"><${ValueDownload} value=${value} name=${name} />${safeText(text)}</span>`;
  }
  const close = () => setOpen(false);
  const dialog = html`
    <${Dialog} class="sheet viewer" aria-label=${name} onClose=${close} closesOnBackdrop=${true}>
      <div class="bar">
        <h2>${safeText(name)}</h2>
        <span class="soft">${describeValue(value)}</span>
        <div class="bar end"><${ValueDownload} value=${value} name=${name} /><${Button} onClick=${close}>Close<//></div>
      </div>
      <${ValueView} value=${value} name=${name} />
    <//>
  `;
  return html`
    <span class="large-value">
      <${Button} onClick=${() => setOpen(true)}>${isPicture(value) ? "Show" : "Plot"}<//>
      ${isPicture(value) && html`<${Picture} value=${value} name=${name} height=${THUMBNAIL_PIXELS} />`}
      ${safeText(text)}
    </span>
    ${isOpen && dialog}
  `;
}
