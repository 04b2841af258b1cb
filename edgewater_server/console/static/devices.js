"use strict";
// The device list. The server searches and sorts it, and returns 100 devices at a time. The filters are kept in the URL.
const STATES = [["", "All"], ["trouble", "Needs attention"], ["silent", "Silent"]], STEP = 100, REFRESH_MS = 10e3, VALUES_MS = 30e3, LIVE_AGE_S = 120;
const VALUES_FAILED = "The last values could not be loaded.";
const form = $("#filter"), params = new URLSearchParams(location.search);
let state = STATES.some(([key]) => key === params.get("state")) ? params.get("state") : "", rows = STEP, listed = [], latestRequest = 0;
form.q.value = params.get("q") || "";

let values = new Map(), valuesFetchedAt = 0; // The latest values by device and reading, and when they were fetched.
const displayValue = (value) => (typeof value === "string" ? safeText(value) : formatValue(value));
/** Format a device's first three readings, with their latest values if those are known. */
function latest(entry) {
  const readingValues = values.get(entry.device), all = [...new Set(entry.readings)], names = all.slice(0, 3), more = all.length - names.length;
  return [names.map((name, i) => [i ? ", " : "", h("span.soft", {}, safeText(name)), readingValues?.has(name) ? [" ", displayValue(readingValues.get(name)), entry.register?.[name + ".unit"] && [" ", safeText(entry.register[name + ".unit"])]] : ""]), more ? h("span.soft", {}, ` and ${more} more`) : ""];
}
const COLUMNS = [
  { head: "Device", slot: "a", cell: (entry) => [deviceLink(entry.device, entry.register?.name), entry.register?.site && h("span.soft", {}, " ", safeText(entry.register.site))] },
  { head: "State", slot: "c", cell: (entry) => (entry.trouble ? h("span.line", {}, mark("warn"), safeText(entry.trouble)) : phone(h("span", { "data-of": entry.device }, latest(entry)))) },
  { head: "Last values", cut: true, cell: (entry) => h("span", { "data-of": entry.device }, latest(entry)) },
  { head: "Rows", num: true, slot: "d", cell: (entry) => [num(entry.rows), phone(entry.rows === 1 ? " row" : " rows")] },
  { head: "Seen", num: true, slot: "b", cell: (entry) => (entry.seen_at ? ago(entry.seen_at * 1000) : "unknown") }];

/** Fetch and draw the list. With `stay` (a periodic refresh), the devices that are already listed keep their order. */
async function draw(stay = false) {
  const thisRequest = ++latestRequest, q = form.q.value.trim();
  let response;
  try { response = await data("devices", { q, state, rows }); } catch (error) {
    if (stay && listed.length) throw error;
    if (thisRequest === latestRequest) { listed = []; fill("#list", errorNotice(error, draw)); }
    return;
  }
  if (thisRequest !== latestRequest) return;
  const address = new URLSearchParams(Object.entries({ q, state }).filter(([, value]) => value));
  history.replaceState(null, "", location.pathname + (String(address) ? "?" + address : ""));
  const newer = new Map(response.devices.map((entry) => [entry.device, entry]));
  listed = stay ? [...listed.filter((entry) => newer.has(entry.device)).map((entry) => newer.get(entry.device)), ...response.devices.filter((entry) => !listed.some((old) => old.device === entry.device))] : response.devices;
  const none = !q && !response.states[""];
  form.hidden = $("#states").hidden = none;
  $("#start").hidden = !none;
  if (none) fill("#start", h("p", {}, "No device has sent anything yet. A device appears here automatically with its first row."), h("p", {}, h("a.button", { href: "./" }, "Show the first steps")));
  reportFailure("This list is not live.", response.age_s > LIVE_AGE_S ? { message: `It is ${span(response.age_s * 1000)} old, because the server is slow to build it.` } : null);
  fill("#states", STATES.map(([key, name]) => h("button", { type: "button", "aria-pressed": String(key === state), onclick: () => { state = key; rows = STEP; draw(); } }, `${name} ${num(response.states[key])}`)));
  fill("#count", q ? count(response.count, "device") : "");
  fill("#list", none ? "" : table("Devices", COLUMNS, listed, q ? "No device matches." : "None."));
  $("#more").hidden = response.count <= listed.length || rows >= 1000;
  if (!stay || Date.now() - valuesFetchedAt > VALUES_MS) data("values", { q, state, rows }).then((newer) => {
    if (thisRequest !== latestRequest) return;
    valuesFetchedAt = Date.now();
    reportFailure(VALUES_FAILED, null);
    values = new Map(Object.entries(newer).map(([device, response]) => [device, new Map(Object.entries(response))]));
    const by = new Map(listed.map((entry) => [entry.device, entry]));
    for (const el of document.querySelectorAll("[data-of]")) fill(el, latest(by.get(el.dataset.of)));
  }, (error) => reportFailure(VALUES_FAILED, error)); // The list is still useful without the values.
  fill("#note", [response.count > listed.length ? `${num(listed.length)} of ${num(response.count)} devices. ` : "", response.since ? `Rows are counted since ${day.format(response.since * 1000)}; there are older ones.` : ""].join(""));
}
$("#more button").addEventListener("click", () => { rows += STEP; draw(); });
form.addEventListener("input", () => { rows = STEP; draw(); });
form.addEventListener("submit", (event) => event.preventDefault());
draw().then(() => repeatWhileLive(() => REFRESH_MS, () => draw(true)));
// The arrow keys move the focus from the search field through the devices.
addEventListener("keydown", (event) => {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key], links = [...document.querySelectorAll("#list td a")], here = links.indexOf(document.activeElement);
  if (!step || (here < 0 && document.activeElement !== form.q)) return;
  event.preventDefault();
  (links[here + step] || (here + step < 0 ? form.q : links[here])).focus();
});
