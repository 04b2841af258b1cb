"use strict";
// Who needs a look, and where one is. The server searches, sorts and sends a hundred at a time; filters are in the address.
const STATES = [["", "All"], ["trouble", "Need a look"], ["silent", "Silent"]], STEP = 100, AGAIN_MS = 10e3, VALUES_MS = 30e3;
const form = $("#filter"), asked = new URLSearchParams(location.search);
let state = STATES.some(([key]) => key === asked.get("state")) ? asked.get("state") : "", rows = STEP, shown = [], turn = 0;
form.q.value = asked.get("q") || "";

let values = new Map(), valued = 0; // device -> reading -> its last number, and when that was
/** Some readings with their last numbers, as far as they are known. */
function latest(one) {
  const known = values.get(one.device), names = one.readings.slice(0, 3), more = one.readings.length - names.length;
  return [names.map((name, i) => [i ? ", " : "", h("span.soft", {}, said(name)), known?.has(name) ? [" " + figure(known.get(name)), one.register?.[name + ".unit"] && [" ", said(one.register[name + ".unit"])]] : ""]), more ? h("span.soft", {}, ` and ${more} more`) : ""];
}
const COLUMNS = [
  { head: "Device", slot: "a", cell: (one) => [deviceLink(one.device, one.register?.name), one.register?.site && h("span.soft", {}, " ", said(one.register.site))] },
  { head: "State", slot: "c", cell: (one) => (one.trouble ? h("span.line", {}, mark("warn"), said(one.trouble)) : phone(h("span", { "data-of": one.device }, latest(one)))) },
  { head: "Last values", cut: true, cell: (one) => h("span", { "data-of": one.device }, latest(one)) },
  { head: "Rows", num: true, slot: "d", cell: (one) => [num(one.rows), phone(" rows")] },
  { head: "Seen", num: true, slot: "b", cell: (one) => (one.seen_at ? ago(one.seen_at * 1000) : "not known") }];

/** `stay`: the same question again; whoever is in the list keeps the place. */
async function draw(stay = false) {
  const mine = ++turn, q = form.q.value.trim();
  let found;
  try { found = await data("devices", { q, state, rows }); } catch (error) { if (mine === turn && !stay) fill("#list", wrong(error)); return; }
  if (mine !== turn) return;
  const address = new URLSearchParams(Object.entries({ q, state }).filter(([, value]) => value));
  history.replaceState(null, "", location.pathname + (String(address) ? "?" + address : ""));
  const newer = new Map(found.devices.map((one) => [one.device, one]));
  shown = stay ? [...shown.filter((one) => newer.has(one.device)).map((one) => newer.get(one.device)), ...found.devices.filter((one) => !shown.some((old) => old.device === one.device))] : found.devices;
  const none = !q && !found.states[""];
  form.hidden = $("#states").hidden = none;
  $("#start").hidden = !none;
  if (none) fill("#start", h("p", {}, "No device has sent anything yet. A device appears here by itself with its first row."), h("p", {}, h("a.button", { href: "./" }, "Show the first steps")));
  // Who hears the devices names some hundred that need a look, and counts all.
  const silent = Math.max(found.states.silent, last?.devices?.silent || 0), states = { ...found.states, silent, trouble: found.states.trouble - found.states.silent + silent };
  fill("#states", STATES.map(([key, name]) => h("button", { type: "button", "aria-pressed": String(key === state), onclick: () => { state = key; rows = STEP; draw(); } }, `${name} ${num(states[key])}`)));
  fill("#count", q ? count(found.count, "device") : "");
  fill("#list", none ? "" : table("Devices", COLUMNS, shown, q ? "No device fits." : "None."));
  $("#more").hidden = found.count <= shown.length || rows >= 1000;
  if (!stay || Date.now() - valued > VALUES_MS) data("values", { q, state, rows }).then((newer) => {
    if (mine !== turn) return;
    valued = Date.now();
    values = new Map(Object.entries(newer).map(([device, found]) => [device, new Map(Object.entries(found))]));
    const by = new Map(shown.map((one) => [one.device, one]));
    for (const el of document.querySelectorAll("[data-of]")) fill(el, latest(by.get(el.dataset.of)));
  }, () => {}); // the list is good without them
  fill("#note", [!q && state && states[state] > found.count ? `${num(states[state])} need a look; the first ${num(found.count)} are known by name. ` : "", found.count > shown.length ? `${num(shown.length)} of ${num(found.count)} devices. ` : "", found.since ? `Rows are counted since ${day.format(found.since * 1000)}; there are older ones.` : ""].join(""));
}
$("#more button").addEventListener("click", () => { rows += STEP; draw(); });
form.addEventListener("input", () => { rows = STEP; draw(); });
form.addEventListener("submit", (event) => event.preventDefault());
draw().then(() => again(() => AGAIN_MS, () => draw(true)));
// Arrows go through the devices, from the search on.
addEventListener("keydown", (event) => {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key], links = [...document.querySelectorAll("#list td a")], here = links.indexOf(document.activeElement);
  if (!step || (here < 0 && document.activeElement !== form.q)) return;
  event.preventDefault();
  (links[here + step] || (here + step < 0 ? form.q : links[here])).focus();
});
