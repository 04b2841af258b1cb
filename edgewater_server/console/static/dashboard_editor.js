"use strict";
// The dashboard editor: adding, arranging and removing panels, and saving. Nothing is stored until Save.
const PANELS_MAX = 24, COLUMNS = 12, ROWS_MAX = 4, NEW_DASHBOARD = { version: 1, name: "", last_s: 86400, device: "", site: "", panels: [] };
const ARROWS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };
let original = null; // The { id, revision, dashboard } that is being edited. A new dashboard has no id.
let undoSteps = [], selectedView = null;
const nameCopy = (name) => [...name].slice(0, 93).join("") + " (copy)"; // A name has at most 100 characters.
const clamp = (n, low, high) => Math.max(low, Math.min(high, n));

function buildDocument() {
  const view = viewParams(), { last_s: lastS, device, site } = original.dashboard;
  const selection = "device" in view || "site" in view ? { device: view.device ?? "", site: view.site ?? "" } : { device, site };
  return { ...original.dashboard, name: $("#name").value.trim(), last_s: Number(view.last ?? lastS), ...selection, panels: board.views.map((item) => item.panel) };
}
const hasChanges = () => Boolean(original) && JSON.stringify(buildDocument()) !== JSON.stringify(original.dashboard);
function setEditing(stored) {
  original = stored; undoSteps = []; selectedView = null;
  board.draft = stored && (() => ({ ...buildDocument(), name: buildDocument().name || "New dashboard" }));
  document.body.classList.toggle("editing", Boolean(stored));
  for (const selector of ["#name", "#editing", "#hint"]) $(selector).hidden = !stored;
  $("#title").hidden = Boolean(stored);
  $("#viewing").hidden = true; // Its buttons need the stored dashboard, so they come back when that has loaded.
  $("#refused").hidden = true;
  // The view is saved with the dashboard, so editing starts from the saved one and not from what was last looked at.
  changeUrl([...RANGE_KEYS, ...SELECTION_KEYS]);
  if (stored) { $("#name").value = stored.dashboard.name; layOut(stored.dashboard.panels.map(makeEditableView)); } else board.answer = null;
  drawEditor();
  return load();
}

// --- arranging -------------------------------------------------------------------------------------
function makeEditableView(panel) {
  const view = new PanelView(panel, null);
  view.grip = h("button.grip", { type: "button", "aria-describedby": "keys", title: "Drag to move", onkeydown: (event) => onGripKey(event, view), onpointerdown: (event) => startMove(event, view) });
  view.heading.before(view.grip);
  view.element.append(h("span.corner", { title: "Drag to resize", onpointerdown: (event) => startResize(event, view) }));
  for (const type of ["click", "focusin"]) view.element.addEventListener(type, () => select(view));
  view.element.addEventListener("dblclick", () => editPanel(view));
  view.body.inert = true; // A tap selects the panel, and must not follow a link or zoom a chart.
  return view;
}
function select(view) { if (selectedView !== view) { selectedView = view; drawEditor(); } }
const rememberForUndo = () => undoSteps.push(board.views.map((view) => view.panel));
/** Replace the list of panels, and select `view`. */
function rearrange(views, view) {
  rememberForUndo();
  layOut(views); selectedView = view; drawEditor();
  view?.element.scrollIntoView({ block: "nearest" });
}
function moveTo(view, index) {
  if (board.views[index] && board.views[index] !== view) rearrange(board.views.filter((other) => other !== view).toSpliced(index, 0, view), view);
}
const moveBy = (view, step) => moveTo(view, board.views.indexOf(view) + step);
const resized = (panel, columns, rows) => ({ ...panel, width: clamp(panel.width + columns, 1, COLUMNS), height: clamp(panel.height + rows, 1, ROWS_MAX) });
function resizeBy(view, columns, rows) {
  const panel = resized(view.panel, columns, rows);
  if (panel.width === view.panel.width && panel.height === view.panel.height) return;
  rememberForUndo(); view.configure(panel); drawEditor();
  view.element.scrollIntoView({ block: "nearest" });
}
function onGripKey(event, view) {
  if (event.key === "Enter" || event.key === "Delete") { event.preventDefault(); (event.key === "Enter" ? editPanel : removePanel)(view); return; }
  const [x, y] = ARROWS[event.key] ?? [];
  if (x === undefined || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  if (event.shiftKey) resizeBy(view, x, y); else moveBy(view, x + y);
}
/** Follow a mouse, pen or finger until it is released, and scroll when it nears the top or the bottom of the screen.
 *  `onmove` gets the distance on the page and the latest event. `onend` gets false if the drag was cancelled. */
function followDrag(start, onmove, onend) {
  if (start.button !== 0) return;
  const handle = start.currentTarget, listening = new AbortController(), { signal } = listening, { pageX, pageY } = start, scrollMax = document.documentElement.scrollHeight - innerHeight;
  let latest = null;
  const report = () => onmove(latest.clientX + scrollX - pageX, latest.clientY + scrollY - pageY, latest);
  const timer = setInterval(() => {
    const step = !latest ? 0 : latest.clientY < 60 ? -12 : latest.clientY > innerHeight - 60 && scrollY < scrollMax ? 12 : 0;
    if (step) { scrollBy(0, step); report(); }
  }, 16);
  handle.setPointerCapture(start.pointerId);
  handle.addEventListener("pointermove", (event) => { latest = event; report(); }, { signal });
  for (const type of ["pointerup", "pointercancel"]) handle.addEventListener(type, () => { clearInterval(timer); listening.abort(); onend(type === "pointerup"); }, { signal });
}
function startMove(event, view) {
  const { element } = view;
  let target = null;
  followDrag(event, (x, y, { clientX, clientY }) => {
    element.classList.add("dragged"); element.style.translate = `${x}px ${y}px`;
    const under = document.elementsFromPoint(clientX, clientY);
    target = board.views.find((other) => other !== view && under.includes(other.element));
    for (const other of board.views) other.element.classList.toggle("target", other === target);
  }, (isDropped) => {
    element.classList.remove("dragged"); element.style.translate = "";
    target?.element.classList.remove("target");
    if (isDropped && target) moveTo(view, board.views.indexOf(target));
  });
}
function startResize(event, view) {
  const before = view.panel, box = view.element.getBoundingClientRect(), gap = parseFloat(getComputedStyle($("#board")).gap);
  let change = [0, 0];
  select(view);
  followDrag(event, (x, y) => {
    change = [Math.round((x * before.width) / (box.width + gap)), Math.round((y * before.height) / (box.height + gap))];
    view.configure(resized(before, ...change));
  }, (isDropped) => { view.configure(before); if (isDropped) resizeBy(view, ...change); });
}

// --- panels ----------------------------------------------------------------------------------------
const previewPanel = (panel) => data("dashboard-preview", viewParams(), { method: "POST", body: JSON.stringify({ dashboard: { ...board.draft(), panels: [panel] } }) });
/** Put a panel at `index`, in place of `replaced` others. */
function insertPanel(panel, index, replaced = 0) {
  const view = makeEditableView(panel);
  rearrange(board.views.toSpliced(index, replaced, view), view);
  view.grip.focus();
  load();
}
const editPanel = (view) => openPanelForm(view.panel, previewPanel, (panel) => insertPanel(panel, board.views.indexOf(view), 1));
const addPanel = () => openPanelForm(null, previewPanel, (panel) => insertPanel(panel, board.views.length));
function removePanel(view) {
  const index = board.views.indexOf(view), others = board.views.toSpliced(index, 1), next = others[index] ?? others.at(-1);
  rearrange(others, next);
  (next?.grip ?? $("#add")).focus();
}
function undo() {
  const unused = new Map(board.views.map((view) => [view.panel, view]));
  layOut(undoSteps.pop().map((panel) => unused.get(panel) ?? makeEditableView(panel)));
  selectedView = null; drawEditor(); load();
}
const placeholder = h("button.placeholder", { type: "button", onclick: addPanel }, "Add a panel");
const arrangeStatus = h("p", { role: "status" }), arrangeButtons = h("div", {});
function drawEditor() {
  const view = selectedView, index = board.views.indexOf(view), isFull = board.views.length >= PANELS_MAX;
  $("#undo").disabled = !undoSteps.length;
  $("#add").disabled = isFull;
  placeholder.hidden = !original || isFull;
  $("#arrange").hidden = !view;
  for (const other of original ? board.views : []) { other.element.classList.toggle("selected", other === view); other.grip.ariaLabel = `Arrange ${panelTitle(other.panel)}`; }
  if (!view) return;
  const { width, height } = view.panel;
  // These buttons are not disabled with the attribute, because they would then lose the keyboard focus.
  const action = (text, isPossible, run) => button(text, () => isPossible && run(), { "aria-disabled": String(!isPossible) });
  fill(arrangeStatus, h("strong", {}, safeText(panelTitle(view.panel))), h("span.soft", {}, ` ${index + 1} of ${board.views.length}, ${count(width, "column")} × ${count(height, "row")}`));
  fill(arrangeButtons,
    h("span.choice", {}, action("Earlier", index > 0, () => moveBy(view, -1)), action("Later", index < board.views.length - 1, () => moveBy(view, 1))),
    h("span.choice", {}, action("Narrower", width > 1, () => resizeBy(view, -1, 0)), action("Wider", width < COLUMNS, () => resizeBy(view, 1, 0))),
    h("span.choice", {}, action("Shorter", height > 1, () => resizeBy(view, 0, -1)), action("Taller", height < ROWS_MAX, () => resizeBy(view, 0, 1))),
    h("span.choice", {}, action("Edit", true, () => editPanel(view)), action("Copy", !isFull, () => insertPanel({ ...view.panel }, index + 1)), action("Remove", true, () => removePanel(view))));
}

// --- saving ----------------------------------------------------------------------------------------
function refuse(message, ...actions) {
  fill("#refused", h("div.notice.bad", { role: "alert" }, h("p", {}, h("strong", {}, "Not saved. "), safeText(message)), actions.length > 0 && h("div.bar", {}, actions)));
  $("#refused").hidden = false;
  scrollTo(0, 0);
}
async function save({ id, revision }) {
  const dashboard = buildDocument();
  if (!dashboard.name) { refuse("Give the dashboard a name."); $("#name").focus(); return; }
  if ($("#save").disabled) return;
  $("#save").disabled = true;
  let saved;
  try { saved = await submit("save-dashboard", { id, revision, dashboard }); } catch (error) {
    const isOvertaken = error.status === 409 || error.status === 404;
    const saveCopy = () => {
      if (error.status === 409 && $("#name").value.trim() === original.dashboard.name) $("#name").value = nameCopy(original.dashboard.name);
      save({});
    };
    refuse(error.message, ...(isOvertaken ? [button("Save as a copy", saveCopy), button("Discard my changes", stopEditing)] : []));
    return;
  } finally { $("#save").disabled = false; }
  changeUrl([], { id: saved.id });
  showToast("Saved");
  await stopEditing();
}
async function stopEditing() {
  if (!urlParams().has("id")) { original = null; location.assign("dashboards.html"); return; }
  layOut([]);
  await setEditing(null);
  $("#edit").focus({ preventScroll: true });
}

$("#board").after(placeholder);
$("#arrange").append(arrangeStatus, arrangeButtons);
$("#edit").addEventListener("click", () => { const { id, revision, dashboard } = board.answer; setEditing({ id, revision, dashboard }); $("#add").focus(); });
$("#add").addEventListener("click", addPanel);
$("#undo").addEventListener("click", undo);
$("#save").addEventListener("click", () => save(original));
$("#cancel").addEventListener("click", () => { if (!hasChanges() || confirm("Discard your changes to this dashboard?")) stopEditing(); });
addEventListener("beforeunload", (event) => { if (hasChanges()) event.preventDefault(); });
drawEditor();
me.then(({ role }) => {
  $("#edit").hidden = role !== "change";
  if (urlParams().has("id")) return;
  if (role !== "change") { location.replace("dashboards.html"); return; }
  setEditing({ dashboard: NEW_DASHBOARD });
  $("#name").focus();
});
