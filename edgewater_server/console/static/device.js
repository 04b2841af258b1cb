"use strict";
// The page of one device: its status, latest values, charts, deployments, functions and registry entry.
const id = new URLSearchParams(location.search).get("id") || "", REFRESH_MS = 10e3, ZOOM_MIN_MS = 10 * 60e3;
const SPANS = [["1 h", 3600e3], ["1 day", 86400e3], ["1 week", 7 * 86400e3], ["1 year", 365 * 86400e3]];
let device = null, windowMs = SPANS[0][1], zoom = null, charts = new Map(), latestRequest = 0, drawnAt = 0;
document.title = `${id} - Edgewater`;
const heading = () => [h("p.soft", {}, h("a", { href: "devices.html" }, "Devices")), h("h1", {}, id ? safeText(device?.register?.name || id) : "(no name)")];
fill("#head", heading());

/** Return the end of the charts' time range: now, or the last value if the device has been offline for longer than the range. */
function end() {
  const newest = Math.max(0, ...device.values.map((item) => (item.at || 0) * 1000));
  return newest && now() - newest > windowMs ? newest + 60e3 : now();
}
function statusLine() {
  const seen = device.seen_at ? ["Seen ", ago(device.seen_at * 1000)] : "Last seen at an unknown time";
  if (device.trouble) return h("p", {}, h("span.line", {}, mark("warn"), h("span", {}, h("strong", {}, safeText(device.trouble)), ". ", h("span.soft", {}, seen, "."))));
  return h("p.soft", {}, device.heard && !device.heard.ended ? "Sending as expected. " : "", seen, ".");
}
const displayValue = (value) => (typeof value === "number" ? formatValue(value) : value == null ? "–" : safeText(value));
const registered = (key) => device.register?.[key];
function values() {
  for (const item of device.values) for (const el of document.querySelectorAll(".now")) if (el.dataset.name === item.name) fill(el, displayValue(item.value), registered(item.name + ".unit") && h("small.soft", {}, " ", safeText(registered(item.name + ".unit"))));
}
async function draw() {
  if (!device.values.length) { fill("#readings", h("p.soft", {}, "None yet. Its data may be in other tables; look for it with ", h("a", { href: "ask.html" }, "SQL"), ".")); return; }
  drawnAt = Date.now(); // Longer time ranges are redrawn less often.
  const thisRequest = ++latestRequest, [from, to] = zoom || [end() - windowMs, end()];
  fill("#range", SPANS.map(([name, ms]) => h("button", { type: "button", "aria-pressed": String(!zoom && ms === windowMs), onclick: () => { windowMs = ms; zoom = null; draw(); } }, name)));
  const text = to - from > 2 * 86400e3 ? day : dayAndTime;
  let response;
  try { response = await data("series", { device: id, from: from / 1000, to: to / 1000, points: Math.max(100, Math.min(800, $("#readings").clientWidth)) }); } catch (error) { if (thisRequest === latestRequest) { charts = new Map(); fill("#readings", errorNotice(error, draw)); } return; }
  if (thisRequest !== latestRequest) return;
  fill("#span", `${text.format(from)} to ${!zoom && now() - to < 60e3 ? "now" : text.format(to)}, ${zone}`);
  const series = new Map(response.readings.map((item) => [item.name, item])), empty = { at: [], count: [], sum: [], min: [], max: [] };
  const names = device.values.filter((item) => typeof item.value === "number" || series.has(item.name)).map((item) => item.name).slice(0, 30);
  const line = (name) => ({ ...fillGrid(response, series.get(name) || empty), color: token("s1") });
  fill("#note", names.length ? `Each point is ${stepText(response.step)}: the line is the mean, the band goes from lowest to highest. Drag to zoom in.` : "", response.more ? ` ${count(response.more, "more reading")} not shown.` : "");
  if (names.length && names.every((name) => charts.has(name)) && charts.size === names.length) { for (const name of names) charts.get(name).renew([line(name)], from, to); return; }
  charts = new Map();
  $("#open").hidden = false;
  $("#open").href = "charts.html?" + new URLSearchParams([...names.slice(0, 12).flatMap((name) => [["d", id], ["r", name]]), ["last", String(windowMs / 1000)]]);
  const texts = device.values.filter((item) => !names.includes(item.name));
  fill("#readings", names.map((name, i) => {
    const axis = i === names.length - 1, where = h("div.plot", { role: "img", "aria-label": `${name} over time` });
    requestAnimationFrame(() => { if (where.isConnected) charts.set(name, plot(where, { lines: [line(name)], from, to, axis, height: axis ? 140 : 104, onzoom: (a, b) => { const middle = (a + b) / 2, half = Math.max(b - a, ZOOM_MIN_MS) / 2; zoom = [Math.max(0, middle - half), middle + half]; draw(); } })); });
    return h("div.reading", {}, h("div", {}, h("h3", {}, safeText(name)), h("p.now", { "data-name": name })), where);
  }), texts.length ? table("Text", [{ head: "Reading", slot: "a", cell: (item) => safeText(item.name) }, { head: "Last value", slot: "c", cell: (item) => displayValue(item.value) }, { head: "Measured", num: true, slot: "b", cell: (item) => (item.at ? ago(item.at * 1000) : "") }], texts) : "");
  values();
}
function drawFacts() {
  const liveStatus = device.heard || {};
  fill("#head", heading(), statusLine());
  fill("#functions", table("Functions", [
    { head: "Function", slot: "a", cell: (item) => safeText(item.name) }, { head: "State", slot: "b", cell: (item) => h("span" + (item.last_error ? ".bad" : ""), {}, item.last_error ? "failing" : item.state) },
    { head: "Trigger", slot: "c", cell: (item) => safeText(item.trigger) }, { head: "Calls", num: true, cell: (item) => num(item.calls) }, { head: "Failed", num: true, slot: "d", cell: (item) => [num(item.failed), phone(" failed")] }],
  device.functions, "Available only for devices on this machine. On the device, run: edgewater status"),
  device.functions.filter((item) => item.last_error).map((item) => h("pre", {}, safeLines(item.last_error))));
  const facts = [["id", registered("name") && safeText(id)], ["rows", num(device.rows)], ["seen", device.seen_at ? when(device.seen_at * 1000) : "unknown"], ["usually", liveStatus.usual_s ? `every ${span(liveStatus.usual_s * 1000)}` : null],
    ["backlog", liveStatus.backlog_batches == null ? null : liveStatus.backlog_batches ? count(liveStatus.backlog_batches, "batch", "batches") : "none"], ["dropped", liveStatus.rows_dropped == null ? null : count(liveStatus.rows_dropped, "row")], ["received by", liveStatus.part ? safeText(liveStatus.part) : null]];
  fill("#facts", facts.filter(([, value]) => value != null).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
}
/** Draw the registry form. It is not redrawn on updates, so that typed text is kept. Only changed fields are sent. */
async function drawDetails() {
  const canEdit = (await me).role === "change", form = $("#register"), failed = h("div", { role: "alert" });
  const units = device.values.filter((item) => typeof item.value === "number").slice(0, 10).map((item) => item.name + ".unit");
  const inputs = [...new Set(["name", "site", "owner", ...Object.keys(device.register || {}), ...units])].map((key) => [key, h("input", { "aria-label": key, value: registered(key), readonly: !canEdit, dir: "auto" })]);
  const more = h("input", { "aria-label": "Another key and its value", placeholder: "label.kind=pump" });
  const equivalentCommand = (pairs) => `edgewater devices set ${shell(id)} ${pairs.map(([key, value]) => `${shell(key)}=${shell(value)}`).join(" ")}${dirOption()}`;
  fill(form, h("dl.facts.edit", {}, [...inputs, ...(canEdit ? [["add", more]] : [])].map(([key, input]) => [h("dt", {}, safeText(key)), h("dd", {}, input)])), failed,
    canEdit ? h("button.main", {}, "Save") : command(equivalentCommand([["site", "north"]])));
  form.onsubmit = (event) => {
    event.preventDefault();
    const pairs = inputs.filter(([, input]) => input.value !== input.defaultValue).map(([key, input]) => [key, input.value.trim()]), [key, ...value] = more.value.split("=");
    if (key && !value.length) return fill(failed, errorNotice(new Error("Write a key and its value, like temperature.high=80")));
    if (key) pairs.push([key.trim(), value.join("=").trim()]);
    if (pairs.length) submit("register", { device: id, values: Object.fromEntries(pairs) }).then(refresh).then(drawDetails).then(() => showToast("Saved", equivalentCommand(pairs)), (error) => fill(failed, errorNotice(error)));
  };
}
/** Draw and return the desired and reported revisions. Without a controller, the section stays hidden. */
async function drawDeployments() {
  let status;
  try { status = await data("device-deployments", { id }); } catch (error) { $("#deployed").hidden = false; fill("#revisions", errorNotice(error)); return; }
  $("#deployed").hidden = !status;
  if (!status) return;
  fill("#revisions", revisionsTable("Deployments", { head: "Deployment", cell: (item) => h("a", { href: "deployments.html" }, safeText(item.deployment)) }, status.deployments,
    status.accepts ? "None. This device accepts deployments." : "None. A device accepts deployments only if its agent has the option --accept-deployments."));
  return status;
}
async function refresh() {
  device = await data("device", { id });
  drawFacts(); values();
  drawDeployments(); // Not awaited: the rest of the page does not depend on the controller.
}
refresh().then(drawDetails).then(() => draw().then(() => repeatWhileLive(() => REFRESH_MS, () => refresh().then(() => (!zoom && Date.now() - drawnAt > windowMs / 1000 ? draw() : null)))), (error) => {
  if (error.status !== 404) return fill("#main", h("div.top", {}, heading()), errorNotice(error, () => location.reload()));
  fill("#main", h("div.top", {}, h("h1", {}, "No such device"), h("p", {}, safeText(error.message))), $("#deployed"), h("p", {}, h("a.button", { href: "devices.html" }, "Show all devices")));
  // A device whose first deployment failed may never have sent data.
  drawDeployments().then((status) => { if (status?.accepts || status?.deployments.length) fill("h1", safeText(id)); else $("#deployed").hidden = true; });
});
