// The list of dashboards. Editors can also import, duplicate and delete them here.

import { get, submit } from "../shared/api.js";
import { isLimited } from "../shared/audience.js";
import { Confirmation } from "../shared/confirmation.js";
import { makeDashboardId, nameCopy } from "../shared/dashboard_editing.js";
import { handleFiles } from "../shared/files.js";
import { useRequest } from "../shared/hooks.js";
import { attempt, showToast } from "../shared/messages.js";
import { countOf } from "../shared/numbers.js";
import { showPage } from "../shared/page.js";
import { html, useRef, useState } from "../shared/preact.js";
import { useIsEditor } from "../shared/status.js";
import { moment, safeText } from "../shared/text.js";
import { buildUrl, getDashboardUrl } from "../shared/url.js";
import { Button, ErrorNotice } from "../shared/widgets.js";

const FILE_BYTES_MAX = 1e6;
const FILE_ADVICE = "Choose a file that was exported from a dashboard.";

/** @type {Map<string, string>} The new ids of the documents whose saves have not succeeded yet. */
const unconfirmedIds = new Map();

/**
 * Another attempt after a lost answer, creates no second dashboard.
 * @param {unknown} dashboard
 * @returns {Promise<Api.StoredDashboard>}
 */
async function createDashboard(dashboard) {
  const text = JSON.stringify(dashboard);
  const newId = unconfirmedIds.get(text) ?? makeDashboardId();
  unconfirmedIds.set(text, newId);
  const stored = await submit("save-dashboard", { new_id: newId, dashboard });
  unconfirmedIds.delete(text);
  return stored;
}

/** @param {File} file */
async function importFile(file) {
  if (file.size > FILE_BYTES_MAX) {
    throw new Error(`It is larger than 1 MB. ${FILE_ADVICE}`);
  }
  const dashboard = await new Response(file).json().catch(() => {
    throw new Error(`It is not JSON. ${FILE_ADVICE}`);
  });
  const { id } = await createDashboard(dashboard);
  location.assign(getDashboardUrl(id));
}

function CreateButtons() {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const choose = handleFiles(
    ([file]) =>
      file && attempt("The file was not imported.", "The file may not have been imported.", () => importFile(file)),
  );
  return html`
    <span class="bar end" id="create">
      <input ref=${input} type="file" id="file" accept=".json,application/json" hidden onChange=${choose} />
      <${Button} onClick=${() => input.current?.click()}>Import<//>
      <a class="button main" href="dashboard.html">New dashboard</a>
    </span>
  `;
}

/** @param {{ item: Api.ListedDashboard, onChanged: () => void }} props */
function EditorActions({ item: { id, name, revision, error }, onChanged }) {
  const [isAsking, setAsking] = useState(false);
  const duplicate = () =>
    attempt("The dashboard was not duplicated.", "The dashboard may not have been duplicated.", async () => {
      /** @type {Api.StoredDashboard} */
      const { dashboard } = await get("dashboard", { id });
      // A copy is a draft, which customers should not see yet.
      await createDashboard({ ...dashboard, name: nameCopy(dashboard.name), shared: undefined });
      showToast("Duplicated");
      onChanged();
    });
  const duplicateOnce = (/** @type {MouseEvent} */ { detail: clicks }) => clicks < 2 && duplicate();
  const remove = () =>
    attempt("The dashboard was not deleted.", "The dashboard may not have been deleted.", async () => {
      await submit("delete-dashboard", { id, revision }).finally(onChanged);
      showToast("Deleted");
    });
  const question = html`
    <${Confirmation}
      question=${["Delete ", safeText(name), "?"]}
      action="Delete"
      onConfirm=${remove}
      onClose=${() => setAsking(false)}
    >
      It is deleted for everyone, and links to it stop working. Export it first to keep a copy.
    <//>
  `;
  return html`
    ${!error && html`<${Button} class="plain" aria-label="Duplicate ${name}" onClick=${duplicateOnce}>Duplicate<//>`}
    <${Button} class="plain" aria-label="Delete ${name}" onClick=${() => setAsking(true)}>Delete<//>
    ${isAsking && question}
  `;
}

/** @param {{ item: Api.ListedDashboard, onChanged: () => void }} props */
function Card({ item, onChanged }) {
  const { id, name, error, panels, changed_at: changedAt, changed_by: user } = item;
  const facts = [countOf(panels, "panel"), ", saved ", moment(changedAt), user && [" by ", safeText(user)]];
  const exportUrl = buildUrl("api/dashboard-export", { id });
  if (isLimited) {
    return html`<li><h2><a href=${getDashboardUrl(id)}>${safeText(name)}</a></h2><p class="soft">${facts}</p></li>`;
  }
  return html`
    <li>
      <h2>${error ? safeText(name) : html`<a href=${getDashboardUrl(id)}>${safeText(name)}</a>`}</h2>
      <p class=${error ? "bad" : "soft"}>${error ? safeText(error) : facts}</p>
      ${item.shared && html`<p>Shared with customers</p>`}
      <div class="bar">
        <a class="button plain" href=${exportUrl} download="" aria-label="Export ${name}">Export</a>
        ${useIsEditor() && html`<${EditorActions} item=${item} onChanged=${onChanged} />`}
      </div>
    </li>
  `;
}

function DashboardsPage() {
  /** @type {() => Promise<{ dashboards: Api.ListedDashboard[] }>} */
  const load = () => get("dashboards");
  const { data, error, reload } = useRequest(load, [], { refreshS: 30 });
  const isEditor = useIsEditor();
  const cards = data?.dashboards.map((item) => html`<${Card} key=${item.id} item=${item} onChanged=${reload} />`);
  const advice = isEditor ? "Create one, or import one from a file." : "A user with the role editor can create one.";
  const explanation = `A dashboard is a saved page of charts, current values, SQL results and alarms. ${advice}`;
  const emptyNote = html`
    <div class="empty">
      <h2>No dashboards yet</h2>
      <p class="soft">${isLimited ? "None has been shared with you." : explanation}</p>
    </div>
  `;
  return html`
    <div class="bar"><h1>Dashboards</h1>${isEditor && html`<${CreateButtons} />`}</div>
    <${ErrorNotice} error=${error} reload=${reload} />
    <div id="list">${cards && (cards.length ? html`<ul class="boards">${cards}</ul>` : emptyNote)}</div>
  `;
}

showPage(DashboardsPage);
