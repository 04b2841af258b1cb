// The controls that choose what a dashboard shows, and the dialog that shares it.

import { Button, Dialog, Field } from "../../shared/controls.js";
import { settle } from "../../shared/hooks.js";
import { html, useRef, useState } from "../../shared/preact.js";
import { RangePicker } from "../../shared/range_picker.js";
import { SearchDialog } from "../../shared/search_dialog.js";
import { safeText } from "../../shared/text.js";
import { parseRange } from "../../shared/time_range.js";
import { buildUrl, changeUrl, useUrlParams } from "../../shared/url.js";

/** @import { TimeRange } from "../../shared/time_range.js" */
/** @import { Selection, View } from "./data.js" */

export const SELECTION_KEYS = ["device", "site"];

/** @returns {View} */
export function useView() {
  const params = useUrlParams();
  const selection = Object.fromEntries([...params].filter(([key]) => SELECTION_KEYS.includes(key)));
  return { range: parseRange(params), selection };
}

/** @param {Api.DashboardData} answer */
export function describeSelection({ site, label }) {
  return site ? `Site ${site}` : label || "All devices";
}

/**
 * A button that opens a search for a device or a site.
 * @param {object} props
 * @param {string} [props.id]
 * @param {string} props.text
 * @param {string} props.noneText
 * @param {string[]} [props.sites]
 * @param {(selection: Selection) => void} props.onChoose
 */
export function DevicePicker({ id, text, noneText, sites = [], onChoose }) {
  const [isOpen, setOpen] = useState(false);
  const entries = [
    { name: noneText, detail: "", choose: () => onChoose({ device: "" }) },
    ...sites.map((site) => ({ name: site, detail: "site", choose: () => onChoose({ site }) })),
  ];
  const dialog = html`
    <${SearchDialog}
      id="devices"
      label=${sites.length ? "Find a site or a device" : "Find a device"}
      entries=${entries}
      onChooseDevice=${(/** @type {Api.ListedDevice} */ { device }) => onChoose({ device })}
      onClose=${() => setOpen(false)}
    />
  `;
  return html`
    <${Button} id=${id} class="picker" aria-haspopup="dialog" onClick=${() => setOpen(true)}>
      <span class="unseen">Devices: </span>${safeText(text)}
    <//>
    ${isOpen && dialog}
  `;
}

/** @param {{ answer: Api.DashboardData, range: TimeRange, usualLength: number, isEditing?: boolean }} props */
export function ViewControls({ answer, range, usualLength, isEditing }) {
  return html`
    <div class="bar" id="controls">
      <${RangePicker} range=${range} usualLength=${usualLength} hasOnlyLengths=${isEditing} />
      <${DevicePicker}
        id="selection"
        text=${describeSelection(answer)}
        noneText="All devices"
        sites=${answer.sites}
        onChoose=${(/** @type {Record<string, string>} */ selection) => changeUrl(SELECTION_KEYS, selection)}
      />
    </div>
  `;
}

/** @param {{ name: string, href: string }} props */
function SharedLink({ name, href }) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const [buttonText, setButtonText] = useState("Copy");
  const write = async () => navigator.clipboard.writeText(href);
  const copy = async () => {
    input.current?.select();
    setButtonText((await settle(write())).error ? "Press Ctrl-C" : "Copied");
  };
  return html`
    <${Field} name=${name}>
      <div class="bar joined">
        <input ref=${input} readonly aria-label=${name} value=${href} />
        <${Button} onClick=${copy}>${buttonText}<//>
      </div>
    <//>
  `;
}

/** @param {{ id: string, onClose: () => void }} props */
export function ShareDialog({ id, onClose }) {
  const { range, selection } = useView();
  const getLink = (more = {}) =>
    new URL(buildUrl("dashboard.html", { id, ...range, ...selection, ...more }), location.href).href;
  return html`
    <${Dialog} id="sharing" class="sheet" aria-label="Share" onClose=${onClose}>
      <div class="fields">
        <h2>Share this dashboard</h2>
        <p class="soft">The links keep the time range and the devices. They work for all who may open this console.</p>
        <${SharedLink} name="Link" href=${getLink()} />
        <${SharedLink} name="Link for a wall display" href=${getLink({ wall: "" })} />
        <div class="bar">
          <a class="button" href=${buildUrl("api/dashboard-export", { id })} download="">Export as a file</a>
          <${Button} class="main end" onClick=${onClose}>Done<//>
        </div>
      </div>
    <//>
  `;
}
