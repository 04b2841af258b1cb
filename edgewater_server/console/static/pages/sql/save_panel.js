// The dialog that adds a query to a dashboard.

import { get, submit } from "../../shared/api.js";
import { NEW_DASHBOARD, toRangeKeys } from "../../shared/dashboard_documents.js";
import { getDefaultSize, makeDashboardId, PANELS_MAX, SQL_VIEWS } from "../../shared/dashboard_editing.js";
import { settle, useRequest } from "../../shared/hooks.js";
import { html, useState } from "../../shared/preact.js";
import { buildUrl } from "../../shared/url.js";
import { Button, Choice, Dialog, ErrorNotice, Field, handleSubmit, handleValue } from "../../shared/widgets.js";
import { useChoices } from "./parameters.js";

/** @import { Choices } from "./parameters.js" */

/**
 * Return a dashboard that opens on the chosen range and devices. Fixed dates cannot be saved.
 * @param {string} name
 * @param {Choices} choices
 * @returns {Api.Dashboard}
 */
function createDashboard(name, { range, selection }) {
  return { ...NEW_DASHBOARD, name, ...selection, ...(range && toRangeKeys(range)) };
}

/**
 * Return what the user must know about the range and the devices of the saved panel.
 * @param {Choices} choices
 * @param {boolean} isNew
 */
function explainChoices({ range, selection }, isNew) {
  if (!range && !Object.keys(selection).length) {
    return "To follow the dashboard's time range and devices, use $from, $to and $devices there.";
  }
  if (!isNew) {
    return "The dashboard opens with your choices this time, and keeps its own time range and devices.";
  }
  if (range && "from" in range) {
    return "Fixed dates are not saved. The dashboard opens on them this time, and later on the last 24 hours.";
  }
  return "The dashboard opens on the time range and the devices that you have chosen.";
}

/** Return a function that adds a panel. If it is called again after a lost answer, it adds no second one. */
function makePanelAdder() {
  const newId = makeDashboardId();
  /** @type {Api.StoredDashboard | undefined} */
  let original;

  /**
   * @param {Api.Panel} panel
   * @param {string} id The dashboard, or "" to create `created`.
   * @param {Api.Dashboard} created
   * @returns {Promise<Api.StoredDashboard>}
   */
  async function addPanel(panel, id, created) {
    if (!id) {
      return submit("save-dashboard", { new_id: newId, dashboard: { ...created, panels: [panel] } });
    }
    /** @type {Api.StoredDashboard} */
    const stored = original?.id === id ? original : await get("dashboard", { id });
    original = stored;
    const dashboard = { ...stored.dashboard, panels: [...stored.dashboard.panels, panel] };
    return submit("save-dashboard", { id, revision: stored.revision, dashboard }).catch((error) => {
      if (error.status === 409) {
        original = undefined;
      }
      throw error;
    });
  }
  return addPanel;
}

/** @param {{ sql: string, firstView: Api.SqlView, onClose: () => void }} props */
export function SavePanelDialog({ sql, firstView, onClose }) {
  /** @type {() => Promise<{ dashboards: Api.ListedDashboard[] }>} */
  const load = () => get("dashboards");
  const list = useRequest(load, []);
  const choices = useChoices(sql);
  const [addPanel] = useState(makePanelAdder);
  const [id, setId] = useState("");
  const [show, setShow] = useState(firstView);
  const [isSaving, setSaving] = useState(false);
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));
  const save = handleSubmit(async ({ title, name }) => {
    setSaving(true);
    /** @type {Api.Panel} */
    const panel = { kind: "sql", title, sql, show, ...getDefaultSize("sql", show) };
    const outcome = await settle(addPanel(panel, id, createDashboard(name, choices)));
    if (outcome.data) {
      location.assign(buildUrl("dashboard.html", { id: outcome.data.id, ...choices.range, ...choices.selection }));
    } else {
      setSaving(false);
      setError(outcome.error);
    }
  });
  const options = list.data?.dashboards
    .filter((item) => !item.error && item.panels < PANELS_MAX)
    .map((item) => html`<option value=${item.id}>${item.name}</option>`);
  const nameField = html`
    <label class="field"><span>Its name</span><input name="name" maxlength="100" required /></label>
  `;
  return html`
    <${Dialog} id="save-panel" class="sheet" aria-label="Save as a panel" onClose=${onClose}>
      <form class="fields" onSubmit=${save}>
        <h2>Save as a panel</h2>
        <label class="field"><span>Title</span><input name="title" maxlength="100" placeholder="Optional" /></label>
        <${Field} name="Show as"><${Choice} label="View" options=${SQL_VIEWS} chosen=${show} onChoose=${setShow} /><//>
        <label class="field">
          <span>Dashboard</span>
          <select onChange=${handleValue(setId)}><option value="">A new dashboard</option>${options}</select>
        </label>
        ${!id && nameField}
        <p class="soft small">${explainChoices(choices, !id)}</p>
        <${ErrorNotice} error=${error ?? list.error} />
        <div class="bar">
          <${Button} class="end" onClick=${onClose}>Cancel<//>
          <button class="main" disabled=${isSaving}>Save and open</button>
        </div>
      </form>
    <//>
  `;
}
