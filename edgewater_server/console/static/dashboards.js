"use strict";
// The list of dashboards. Editors can also import, duplicate and delete them here.
const REFRESH_MS = 30e3, FILE_BYTES_MAX = 1e6;
const dashboardUrl = (id) => "dashboard.html?" + new URLSearchParams({ id });

/** Run a change, and show its failure under the heading `what`. */
async function attempt(what, change) {
  try { await change(); reportFailure(what, null); } catch (error) { reportFailure(what, error); }
}
const duplicate = ({ id }) => attempt("The dashboard was not duplicated.", async () => {
  const { dashboard } = await data("dashboard", { id });
  await submit("save-dashboard", { dashboard: { ...dashboard, name: [...dashboard.name].slice(0, 93).join("") + " (copy)" } });
  showToast("Duplicated"); await load();
});
function confirmDeletion({ id, name, revision }) {
  const dialog = $("#confirm"), remove = () => attempt("The dashboard was not deleted.", async () => {
    dialog.close();
    try { await submit("delete-dashboard", { id, revision }); showToast("Deleted"); } finally { await load(); }
  });
  fill(dialog, h("h2", { id: "question" }, "Delete ", safeText(name), "?"), h("p", {}, "It is deleted for everyone, and links to it stop working. Export it first to keep a copy."),
    h("div.bar", {}, h("button.end", { type: "button", onclick: () => dialog.close() }, "Cancel"), h("button.main", { type: "button", onclick: remove }, "Delete")));
  dialog.showModal();
}
const importFile = (file) => attempt("The file was not imported.", async () => {
  if (file.size > FILE_BYTES_MAX) throw new Error("It is larger than 1 MB. Choose a file that was exported from a dashboard.");
  const text = await file.text();
  let dashboard;
  try { dashboard = JSON.parse(text); } catch { throw new Error("It is not JSON. Choose a file that was exported from a dashboard."); }
  location.assign(dashboardUrl((await submit("save-dashboard", { dashboard })).id));
});

async function draw() {
  const [{ dashboards }, { role }] = await Promise.all([data("dashboards"), me]), isEditor = role === "change";
  const action = (item, name, run) => h("button.plain", { type: "button", "aria-label": `${name} ${item.name}`, onclick: () => run(item) }, name);
  $("#create").hidden = !isEditor;
  fill("#list", !dashboards.length ? h("div.empty", {}, h("h2", {}, "No dashboards yet"),
    h("p.soft", {}, "A dashboard is a saved page of charts, current values, SQL results and open alarms. ", isEditor ? "Create one, or import one from a file." : "A user with the role editor can create one."))
    : h("ul.boards", {}, dashboards.map((item) => h("li", {},
      h("h2", {}, item.error ? safeText(item.name) : h("a", { href: dashboardUrl(item.id) }, safeText(item.name))),
      item.error ? h("p.bad", {}, safeText(item.error)) : h("p.soft", {}, count(item.panels, "panel"), ", saved ", when(item.changed_at * 1000), item.changed_by && [" by ", safeText(item.changed_by)]),
      h("div.bar", {}, h("a.button.plain", { href: "api/dashboard-export?" + new URLSearchParams({ id: item.id }), download: true, "aria-label": `Export ${item.name}` }, "Export"),
        isEditor && [!item.error && action(item, "Duplicate", duplicate), action(item, "Delete", confirmDeletion)])))));
}
const load = () => draw().catch((error) => fill("#list", errorNotice(error, load)));

$("#import").addEventListener("click", () => $("#file").click());
$("#file").addEventListener("change", async ({ target }) => { if (target.files.length) await importFile(target.files[0]); target.value = ""; });
load().then(() => repeatWhileLive(() => REFRESH_MS, draw));
