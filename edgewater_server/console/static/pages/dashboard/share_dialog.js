// The dialog that shares a dashboard.

import { isLimited } from "../../shared/audience.js";
import { settle } from "../../shared/hooks.js";
import { html, useRef, useState } from "../../shared/preact.js";
import { joinWith, safeText } from "../../shared/text.js";
import { ZONE_PARAMS } from "../../shared/time.js";
import { buildUrl, useUrlParams } from "../../shared/url.js";
import { Button, Dialog, Field } from "../../shared/widgets.js";
import { pickIsolations } from "./isolation.js";
import { useView } from "./toolbar.js";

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
  const isolations = pickIsolations(useUrlParams());
  const params = { id, ...range, ...selection, ...orders, ...isolations, ...(showsAll && { all: "" }), ...ZONE_PARAMS };
  const exportUrl = buildUrl("api/dashboard-export", { id });
  const audience = dashboard.shared
    ? "Each customer sees their own devices."
    : "Customers cannot open them until an editor shares the dashboard, under Edit.";
  const getLink = (more = {}) => new URL(buildUrl("dashboard.html", { ...params, ...more }), location.href).href;
  return html`
    <${Dialog} id="sharing" class="sheet" aria-label="Share" onClose=${onClose}>
      <div class="fields">
        <h2>Share this dashboard</h2>
        <p class="soft">The links keep what is on the screen. They do not replace signing in.</p>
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
