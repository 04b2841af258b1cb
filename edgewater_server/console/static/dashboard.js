"use strict";
// A dashboard's page: its time range and selection, live updates, and the wall display. The URL holds the whole view.
const RANGES = [["1 h", 3600], ["8 h", 8 * 3600], ["1 day", 86400], ["1 week", 7 * 86400], ["1 month", 30 * 86400], ["1 year", 365 * 86400]];
const RANGE_KEYS = ["last", "from", "to"], SELECTION_KEYS = ["device", "site"], ZOOM_MIN_S = 600, STALE_AFTER_MS = 15e3, RETRY_MS = 5e3;
const board = {
  views: [], // A PanelView for each panel, in reading order.
  answer: null, answeredAt: 0, failure: null, latestRequest: 0,
  draft: null, // While the editor is open, a function that returns the unsaved document.
};
const urlParams = () => new URLSearchParams(location.search);
const viewParams = () => Object.fromEntries([...urlParams()].filter(([key]) => [...RANGE_KEYS, ...SELECTION_KEYS].includes(key)));
const shownSeconds = () => (urlParams().has("from") ? null : Number(urlParams().get("last")) || board.answer.dashboard.last_s);

/** Remove the parameters `keys` from the URL, and add `values`. */
function changeUrl(keys, values = {}, isZoom = false) {
  const params = urlParams();
  for (const key of keys) params.delete(key);
  for (const [key, value] of Object.entries(values)) params.set(key, value);
  if (isZoom) history.pushState({ isZoom }, "", "?" + params); else history.replaceState(keys.includes("from") ? null : history.state, "", "?" + params);
}
function zoomTo(fromMs, toMs) {
  const middle = (fromMs + toMs) / 2000, half = Math.max((toMs - fromMs) / 1000, ZOOM_MIN_S) / 2;
  changeUrl(RANGE_KEYS, { from: Math.round(middle - half), to: Math.round(middle + half) }, true);
  load();
}
/** Put `views` on the page in this order. The panel with the focus is not moved in the DOM, which would take the focus away. */
function layOut(views) {
  for (const view of board.views) if (!views.includes(view)) view.remove();
  board.views = views;
  const elements = views.map((view) => view.element), focused = elements.findIndex((element) => element.contains(document.activeElement));
  if (elements.every((element, i) => $("#board").children[i] === element)) return;
  if (focused < 0) { $("#board").append(...elements); return; }
  elements[focused].before(...elements.slice(0, focused));
  elements[focused].after(...elements.slice(focused + 1));
}

/** Fetch and draw all panels. Throw if that fails, unless a newer request has been made. */
async function refresh() {
  const thisRequest = ++board.latestRequest, { draft } = board, draftViews = board.views;
  let answer;
  try {
    answer = await (draft ? data("dashboard-preview", viewParams(), { method: "POST", body: JSON.stringify({ dashboard: draft() }) }) : data("dashboard-data", { id: urlParams().get("id"), ...viewParams() }));
  } catch (error) {
    if (thisRequest !== board.latestRequest) return;
    board.failure = error;
    throw error;
  }
  if (thisRequest !== board.latestRequest) return;
  if (!draft && answer.revision !== board.answer?.revision) layOut(answer.dashboard.panels.map((panel) => new PanelView(panel, zoomTo)));
  Object.assign(board, { answer, answeredAt: Date.now(), failure: null });
  reportFailure(NOT_UPDATED, null);
  drawHeader(); drawFreshness();
  if (isWall()) $("#board").style.setProperty("--rows", getComputedStyle($("#board")).gridTemplateRows.split(" ").length);
  (draft ? draftViews : board.views).forEach((view, i) => view.draw(answer.panels[i], answer));
}
/** Refresh after something that the user did. The old panels are dimmed until the new ones arrive. */
async function load() {
  $("#board").ariaBusy = "true";
  const pending = refresh(), thisRequest = board.latestRequest;
  try { await pending; } catch (error) {
    $("#controls").hidden = !board.answer;
    if (board.answer) reportFailure(NOT_UPDATED, error);
    else showMessage(errorNotice(error, error.status !== 404 && load), h("p", {}, h("a", { href: "dashboards.html" }, "Show all dashboards")));
  }
  if (thisRequest === board.latestRequest) $("#board").ariaBusy = null;
}
function showMessage(...content) { fill("#message", content); $("#message").hidden = !$("#message").children.length; }

const describeSeconds = (seconds) => RANGES.find((range) => range[1] === seconds)?.[0] ?? (seconds % 86400 === 0 ? count(seconds / 86400, "day") : seconds % 3600 === 0 ? `${seconds / 3600} h` : `${num(seconds / 60)} min`);
function drawHeader() {
  const { dashboard, from, to, site, label, note } = board.answer, seconds = shownSeconds(), format = to - from > 7 * 86400 ? day : dayAndTime;
  const selection = site ? `Site ${site}` : label || "All devices";
  document.title = `${dashboard.name} - Edgewater`;
  fill("#title", safeText(dashboard.name));
  fill("#span", h("span.on-wall", {}, safeText(selection), ", "), `${format.format(from * 1000)} to ${seconds ? "now" : format.format(to * 1000)}, ${zone}`);
  fill("#selection", h("span.unseen", {}, "Devices: "), h("span", {}, safeText(selection)));
  const offered = distinct([...RANGES.map((range) => range[1]), dashboard.last_s, seconds ?? dashboard.last_s]).sort((a, b) => a - b), key = String([offered, seconds]);
  // Buttons that are replaced between pressing and releasing them would lose the click.
  if ($("#range").dataset.key !== key) fill("#range", offered.map((last) => h("button", { type: "button", "aria-pressed": String(last === seconds), onclick: () => { changeUrl(RANGE_KEYS, { last }); load(); } }, describeSeconds(last))));
  $("#range").dataset.key = key;
  $("#controls").hidden = false;
  $("#viewing").hidden = Boolean(board.draft);
  $("#back").hidden = !history.state?.isZoom;
  showMessage(note && h("div.notice.warn", {}, h("p", {}, safeText(note))), !board.draft && !board.views.length && h("div.empty", {}, h("p.soft", {}, "This dashboard has no panels yet.")));
}

/** Mark the panels as stale when the console no longer answers, or when it answers but no new data can arrive. */
function drawFreshness() {
  const { answer, answeredAt, failure } = board, ageMs = Date.now() - answeredAt;
  const isLate = Boolean(answer) && !board.draft && ageMs > STALE_AFTER_MS + 2000 * answer.refresh_s;
  const isStopped = Boolean(overview) && overview.state !== "running" && !overview.parts?.some((part) => part.state === "running");
  const text = isLate ? `Not updated since ${dayAndTime.format(answeredAt + skew)}. ${failure?.status ? failure.message : "The console does not answer."}` : isStopped ? "Edgewater is not running, so no new data arrives." : "";
  if ($("#stale").textContent !== text) $("#stale").textContent = text;
  $("#stale").hidden = !text;
  document.body.classList.toggle("late", isLate);
  document.body.classList.toggle("stale", Boolean(text));
  fill("#freshness", answer && (text ? [mark("bad"), "Not live"] : [mark("well"), "Live"]));
  fill("#clock", clock.format(now()).slice(0, 5));
}
function followUrl() {
  document.body.classList.toggle("wall", urlParams().has("wall") && !board.draft);
  return load();
}
function leaveWall() {
  if (!isWall()) return;
  changeUrl(["wall"]); followUrl();
  if (document.fullscreenElement) document.exitFullscreen();
}

$("#selection").addEventListener("click", () => chooseDevice("All devices", board.answer?.sites ?? [], ({ device = "", site }) => { changeUrl(SELECTION_KEYS, site ? { site } : { device }); load(); }));
$("#back").addEventListener("click", () => history.back());
$("#share").addEventListener("click", () => openShareDialog(board.answer.id, viewParams()));
$("#wall").addEventListener("click", () => {
  changeUrl([], { wall: "" }); followUrl();
  document.documentElement.requestFullscreen?.().catch(() => showToast("Press F11 for full screen."));
});
$("#leave").addEventListener("click", leaveWall);
document.addEventListener("keydown", ({ key }) => { if (key === "Escape" && !$("dialog[open]")) leaveWall(); });
addEventListener("popstate", followUrl);
// The button that leaves the wall display appears for a moment when the pointer moves or the screen is touched.
let pointerTimer;
for (const type of ["pointermove", "pointerdown"]) document.addEventListener(type, () => {
  document.body.classList.add("pointing");
  clearTimeout(pointerTimer);
  pointerTimer = setTimeout(() => document.body.classList.remove("pointing"), 3000);
});
setInterval(drawFreshness, 1000);
// The event stream drives the updates, but cannot say why it is down. A request can, and leads to the sign-in page if the session has ended.
setInterval(() => { if ($("#away") && !board.draft && !$("#board").ariaBusy && urlParams().has("id")) load(); }, RETRY_MS);
(urlParams().has("id") ? followUrl() : Promise.resolve()).then(() => repeatWhileLive(() => 1000 * (board.answer?.refresh_s ?? 5),
  () => (board.draft || $("#board").ariaBusy || !urlParams().has("id") ? null : refresh())));
