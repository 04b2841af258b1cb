// The pickers that choose what a dashboard shows, and the dialog that shares it.

import { get } from "../../shared/api.js";
import { isLimited } from "../../shared/audience.js";
import { settle } from "../../shared/hooks.js";
import { countOf } from "../../shared/numbers.js";
import { html, useRef, useState } from "../../shared/preact.js";
import { RangePicker } from "../../shared/range_picker.js";
import { SearchDialog } from "../../shared/search_dialog.js";
import { joinWith, safeText } from "../../shared/text.js";
import { parseRange } from "../../shared/time_range.js";
import { buildUrl, changeUrl, useUrlParams } from "../../shared/url.js";
import { Button, Dialog, Field } from "../../shared/widgets.js";

/** @import { TimeRange } from "../../shared/time_range.js" */
/** @import { Suggestion } from "../../shared/search_dialog.js" */
/** @import { Selection, View } from "./data.js" */

export const SELECTION_KEYS = ["device", "site", "devices"];
const SELECTOR_HINT = "For several devices, type a selector: a,b or fridge-* site=north label.kind=freezer";
const SELECTOR_SIGNS = /^all$|[*?[=,]/;

/** @returns {View} */
export function useView() {
  const params = useUrlParams();
  const selection = Object.fromEntries([...params].filter(([key]) => SELECTION_KEYS.includes(key)));
  const orders = Object.fromEntries([...params].filter(([key]) => key.startsWith("sort.")));
  return { range: parseRange(params), selection, showsAll: params.has("all"), orders };
}

/** @param {Api.DashboardData} answer */
export function describeSelection({ site, label }) {
  return site ? `Site ${site}` : label || "All devices";
}

/**
 * Offer the typed text as a selector, if it looks like one.
 * @param {string} devices
 * @param {(selection: Selection) => void} onChoose
 * @returns {Promise<Suggestion>}
 */
async function suggestSelector(devices, onChoose) {
  if (!SELECTOR_SIGNS.test(devices)) {
    return {};
  }
  /** @type {{ count: number, problem: string }} */
  const { count, problem } = await get("selection", { devices });
  if (problem) {
    return { problem };
  }
  const choose = () => onChoose({ devices });
  return { entry: { name: devices, detail: countOf(count, "device"), choose } };
}

/**
 * A button that opens a search for a device, a site or a label, in which a selector can be typed too.
 * @param {object} props
 * @param {string} [props.id]
 * @param {string} props.text
 * @param {string} props.noneText
 * @param {Api.DashboardData} [props.answer] It has the sites and the labels.
 * @param {(selection: Selection) => void} props.onChoose
 */
export function DevicePicker({ id, text, noneText, answer, onChoose }) {
  const { sites = [], labels = [] } = answer ?? {};
  const [isOpen, setOpen] = useState(false);
  const entries = [
    { name: noneText, detail: "", choose: () => onChoose({ device: "" }) },
    ...sites.map((site) => ({ name: site, detail: "site", choose: () => onChoose({ site }) })),
    ...labels.map((devices) => ({ name: devices, detail: "label", choose: () => onChoose({ devices }) })),
  ];
  const dialog = html`
    <${SearchDialog}
      id="devices"
      label=${isLimited ? "Find a device or a site" : "Find a device, a site or a label"}
      hint=${!isLimited && SELECTOR_HINT}
      suggest=${(/** @type {string} */ query) => suggestSelector(query, onChoose)}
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
export function ViewPickers({ answer, range, usualLength, isEditing }) {
  return html`
    <div class="bar" id="controls">
      <${RangePicker} range=${range} usualLength=${usualLength} offersDates=${!isEditing} />
      <${DevicePicker}
        id="selection"
        text=${describeSelection(answer)}
        noneText="All devices"
        answer=${answer}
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

/**
 * Rows are filtered by their device, but only the job's author knows what they were computed from.
 * @param {{ panels: Api.Panel[] }} props
 */
export function SharedTables({ panels }) {
  const tables = [...new Set(panels.flatMap(({ stream }) => stream ?? []))].sort();
  const names = tables.map((table) => html`<code>${safeText(table)}</code>`);
  const warning = "A value that is computed from other devices, such as a share of the fleet, reveals their data too.";
  return names.length > 0 && html`<p>Customers see their devices' rows of ${joinWith(", ", names)}. ${warning}</p>`;
}

/** @param {{ id: string, dashboard: Api.Dashboard, onClose: () => void }} props */
export function ShareDialog({ id, dashboard, onClose }) {
  const { range, selection, showsAll, orders } = useView();
  const params = { id, ...range, ...selection, ...orders, ...(showsAll && { all: "" }) };
  const exportUrl = buildUrl("api/dashboard-export", { id });
  const audience = dashboard.shared
    ? "Each customer sees their own devices."
    : "Customers cannot open them until an editor shares the dashboard, under Edit.";
  const getLink = (more = {}) => new URL(buildUrl("dashboard.html", { ...params, ...more }), location.href).href;
  return html`
    <${Dialog} id="sharing" class="sheet" aria-label="Share" onClose=${onClose}>
      <div class="fields">
        <h2>Share this dashboard</h2>
        <p class="soft">The links keep the time range and the devices. They do not replace signing in.</p>
        ${!isLimited && html`<p class="soft">${audience}</p>`}
        ${!isLimited && dashboard.shared && html`<${SharedTables} panels=${dashboard.panels} />`}
        <${SharedLink} name="Link" href=${getLink()} />
        <${SharedLink} name="Link for a wall display" href=${getLink({ wall: "" })} />
        <div class="bar">
          ${!isLimited && html`<a class="button" href=${exportUrl} download="">Export as a file</a>`}
          <${Button} class="main end" onClick=${onClose}>Done<//>
        </div>
      </div>
    <//>
  `;
}
