"use strict";
// One device: how it is in a sentence, its last values with their course, what runs on it.
const id = new URLSearchParams(location.search).get("id") || "", AGAIN_MS = 10e3, LEAST_MS = 10 * 60e3;
const SPANS = [["1 h", 3600e3], ["1 day", 86400e3], ["1 week", 7 * 86400e3], ["1 year", 365 * 86400e3]];
let device = null, long = SPANS[0][1], zoom = null, charts = new Map(), turn = 0, drawn = 0;
document.title = `${id} - Edgewater`;
const heading = () => [h("p.soft", {}, h("a", { href: "devices.html" }, "Devices")), h("h1", {}, id ? said(device?.register?.name || id) : "(no name)")];
fill("#head", heading());

/** The end of the time that is shown: now, or for who has long been away the last value. */
function end() {
  const newest = Math.max(0, ...device.values.map((one) => (one.at || 0) * 1000));
  return newest && now() - newest > long ? newest + 60e3 : now();
}
function sentence() {
  const seen = device.seen_at ? ["Seen ", ago(device.seen_at * 1000)] : "It is not known when it was seen";
  if (device.trouble) return h("p", {}, h("span.line", {}, mark("warn"), h("span", {}, h("strong", {}, said(device.trouble)), ". ", h("span.soft", {}, seen, "."))));
  return h("p.soft", {}, device.heard && !device.heard.ended ? "Sends as expected. " : "", seen, ".");
}
const shownValue = (value) => (typeof value === "number" ? figure(value) : value == null ? "–" : said(value));
const registered = (key) => device.register?.[key];
function values() {
  for (const one of device.values) for (const el of document.querySelectorAll(".now")) if (el.dataset.name === one.name) fill(el, shownValue(one.value), registered(one.name + ".unit") && h("small.soft", {}, " ", said(registered(one.name + ".unit"))));
}
async function draw() {
  if (!device.values.length) { fill("#readings", h("p.soft", {}, "None yet. What it sends may lie in tables of its own: ", h("a", { href: "ask.html" }, "ask"), ".")); return; }
  drawn = Date.now(); // a longer time changes more slowly
  const mine = ++turn, [from, to] = zoom || [end() - long, end()];
  fill("#range", SPANS.map(([name, ms]) => h("button", { type: "button", "aria-pressed": String(!zoom && ms === long), onclick: () => { long = ms; zoom = null; draw(); } }, name)));
  const text = to - from > 2 * 86400e3 ? day : dayAndTime;
  let found;
  try { found = await data("series", { device: id, from: from / 1000, to: to / 1000, points: Math.max(100, Math.min(800, $("#readings").clientWidth)) }); } catch (error) { if (mine === turn) fill("#readings", wrong(error)); return; }
  if (mine !== turn) return;
  fill("#span", `${text.format(from)} to ${!zoom && now() - to < 60e3 ? "now" : text.format(to)}, ${zone}`);
  const series = new Map(found.readings.map((one) => [one.name, one])), empty = { at: [], count: [], sum: [], min: [], max: [] };
  const names = device.values.filter((one) => typeof one.value === "number" || series.has(one.name)).map((one) => one.name).slice(0, 30);
  const line = (name) => ({ ...gridded(found, series.get(name) || empty), color: token("s1") });
  fill("#note", names.length ? `Each point is ${stepText(found.step)}: the line is the mean, the band goes from lowest to highest. Drag to see less time.` : "", found.more ? ` ${found.more} more readings are not drawn.` : "");
  if (names.length && names.every((name) => charts.has(name)) && charts.size === names.length) { for (const name of names) charts.get(name).renew([line(name)], from, to); return; }
  charts = new Map();
  $("#open").hidden = false;
  $("#open").href = "charts.html?" + new URLSearchParams([...names.slice(0, 12).flatMap((name) => [["d", id], ["r", name]]), ["last", String(long / 1000)]]);
  const texts = device.values.filter((one) => !names.includes(one.name));
  fill("#readings", names.map((name, i) => {
    const axis = i === names.length - 1, where = h("div.plot", { role: "img", "aria-label": `${name} over time` });
    requestAnimationFrame(() => { if (where.isConnected) charts.set(name, plot(where, { lines: [line(name)], from, to, axis, height: axis ? 140 : 104, onzoom: (a, b) => { const middle = (a + b) / 2, half = Math.max(b - a, LEAST_MS) / 2; zoom = [Math.max(0, middle - half), middle + half]; draw(); } })); });
    return h("div.reading", {}, h("div", {}, h("h3", {}, said(name)), h("p.now", { "data-name": name })), where);
  }), texts.length ? table("Text", [{ head: "Reading", slot: "a", cell: (one) => said(one.name) }, { head: "Last value", slot: "c", cell: (one) => shownValue(one.value) }, { head: "Measured", num: true, slot: "b", cell: (one) => (one.at ? ago(one.at * 1000) : "") }], texts) : "");
  values();
}
function about() {
  const heard = device.heard || {};
  fill("#head", heading(), sentence());
  fill("#functions", table("Functions", [
    { head: "Function", slot: "a", cell: (one) => said(one.name) }, { head: "State", slot: "b", cell: (one) => h("span" + (one.last_error ? ".bad" : ""), {}, one.last_error ? "fails" : one.state) },
    { head: "Runs", slot: "c", cell: (one) => said(one.trigger) }, { head: "Calls", num: true, cell: (one) => num(one.calls) }, { head: "Failed", num: true, slot: "d", cell: (one) => [num(one.failed), phone(" failed")] }],
  device.functions, "Known for devices on this machine only. There: edgewater status"),
  device.functions.filter((one) => one.last_error).map((one) => h("pre", {}, saidLines(one.last_error))));
  const facts = [["id", registered("name") && said(id)], ["rows", num(device.rows)], ["seen", device.seen_at ? when(device.seen_at * 1000) : "not known"], ["usually", heard.usual_s ? `every ${span(heard.usual_s * 1000)}` : null],
    ["backlog", heard.backlog_batches == null ? null : heard.backlog_batches ? count(heard.backlog_batches, "batch", "batches") : "none"], ["dropped", heard.rows_dropped == null ? null : count(heard.rows_dropped, "row")], ["heard by", heard.part ? said(heard.part) : null]];
  fill("#facts", facts.filter(([, value]) => value != null).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
}
/** Drawn once, so that what somebody types stays; only what was changed here is sent. */
async function register() {
  const may = (await me).role === "change", form = $("#register"), failed = h("div", { role: "alert" });
  const units = device.values.filter((one) => typeof one.value === "number").slice(0, 10).map((one) => one.name + ".unit");
  const inputs = [...new Set(["name", "site", "owner", ...Object.keys(device.register || {}), ...units])].map((key) => [key, h("input", { "aria-label": key, value: registered(key), readonly: !may, dir: "auto" })]);
  const more = h("input", { "aria-label": "Another key and its value", placeholder: "label.kind=pump" });
  const same = (pairs) => `edgewater devices set ${shell(id)} ${pairs.map(([key, value]) => `${shell(key)}=${shell(value)}`).join(" ")}${inDirectory()}`;
  fill(form, h("dl.facts.edit", {}, [...inputs, ...(may ? [["another", more]] : [])].map(([key, input]) => [h("dt", {}, said(key)), h("dd", {}, input)])), failed,
    may ? h("button.main", {}, "Save") : command(same([["site", "north"]])));
  form.onsubmit = (event) => {
    event.preventDefault();
    const pairs = inputs.filter(([, input]) => input.value !== input.defaultValue).map(([key, input]) => [key, input.value.trim()]), [key, ...value] = more.value.split("=");
    if (key && !value.length) return fill(failed, wrong(new Error("Write a key and its value, like temperature.high=80")));
    if (key) pairs.push([key.trim(), value.join("=").trim()]);
    if (pairs.length) submit("register", { device: id, values: Object.fromEntries(pairs) }).then(look).then(register).then(() => tell("Saved", same(pairs)), (error) => fill(failed, wrong(error)));
  };
}
async function look() {
  device = await data("device", { id });
  about(); values();
}
look().then(register).then(() => draw().then(() => again(() => AGAIN_MS, () => look().then(() => (!zoom && Date.now() - drawn > long / 1000 ? draw() : null), () => {}))), (error) => {
  fill("#main", h("div.top", {}, h("h1", {}, error.status === 404 ? "No such device" : said(id)), h("p", {}, said(error.message))), h("p", {}, h("a.button", { href: "devices.html" }, "Show all devices")));
});
