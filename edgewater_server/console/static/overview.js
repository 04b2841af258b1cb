"use strict";
// The overview page: current problems, throughput, services and endpoints.

/** Build the getting-started guide that is shown until a device has sent data. */
function firstSteps(url) {
  return h("div.split", {},
    h("section", {}, h("h2", {}, "Measure something here"), h("ol.steps", {},
      h("li", {}, h("p", {}, "Save this as boiler.py:"), h("pre", {}, "from edgewater import every\n\n\n@every(0.5)\ndef boiler():\n    return {\"temperature\": 71.5}")),
      h("li", {}, h("p", {}, "Run it in another terminal:"), command(`edgewater agent run boiler.py --device cellar --mqtt ${url}`)),
      h("li", {}, h("p", {}, "See it here, seconds later.")))),
    h("section", {}, h("h2", {}, "Or import a file"), h("p.soft", {}, "Readings from CSV, spreadsheets, JSON or Parquet, to try charts and SQL right away:"), h("p", {}, h("a.button", { href: "import.html" }, "Import a file")), command("edgewater import FILE" + dirOption())));
}
function hop(name, what, amount, unit, past, text, level) {
  return h("li", {}, h("h3", {}, name), h("p.soft.small", {}, what), h("p.rate", {}, amount, h("small", {}, " " + unit)),
    past && past.length > 1 ? spark([...Array(Math.max(0, 120 - past.length)).fill(null), ...past]) : h("span.spark", {}), h("p.small.wait." + (level || "soft"), {}, text));
}
const perSecond = (rate) => num(rate, rate && rate < 10 ? 1 : 0);
const fillIfChanged = (where, key, ...children) => { if (where.dataset.key !== key) { where.dataset.key = key; fill(where, ...children); } }; // Unchanged content is not redrawn, so it keeps the focus.

// The status counts the devices that are silent or have a problem. Only the device list also knows those with an open alarm.
const ALARMS_REFRESH_MS = 10e3;
let listedInTrouble = null;
repeatWhileLive(() => (listedInTrouble == null ? 0 : ALARMS_REFRESH_MS), async () => {
  if (!overview.alarms_open) { listedInTrouble = null; return; }
  listedInTrouble ??= 0;
  listedInTrouble = (await data("devices", { rows: 0 })).states.trouble;
  draw(overview);
});
whileLoading(new Promise((done) => { live(done); stream?.addEventListener("error", done); }));
live(draw);

function draw(now) {
  const { devices, needs = [], warnings = [], notes = [], lake, log } = now, steps = $("#start"), partly = (now.parts || []).some((part) => part.state === "running");
  const runs = now.state === "running" || (!now.state && partly), unhealthy = runs ? Math.min(devices.known, Math.max(devices.silent + devices.with_problem, devices.with_stuck_call, listedInTrouble || 0)) : 0;
  if (now.nothing) {
    fill("#well", "Nothing is running here"); fill("#sum", now.nothing);
    for (const id of ["#start", "#looks", "#warned", "#noted", "#flow", "#told", "#all"]) $(id).hidden = true;
    return;
  }
  const first = runs && !devices.known && !needs.length;
  const heading = first ? "Edgewater is running. No device has sent anything yet." : needs.length ? count(needs.length, "problem needs", "problems need") + " attention" : now.alarms_open ? count(now.alarms_open, "open alarm") : warnings.length ? count(warnings.length, "warning") : "All is well";
  fillIfChanged($("#well"), heading, needs.length || first ? heading : now.alarms_open ? h("a", { href: "alarms.html" }, heading) : [mark(warnings.length ? "warn" : "well"), heading]);
  fill("#sum", first ? "This page updates automatically when the first row arrives." : !runs ? { starting: "Edgewater is starting.", stopping: "Edgewater is stopping." }[now.state] || "The tables can be queried, but no new data arrives. To start again:" :
    (unhealthy ? `${num(unhealthy)} of ${count(devices.known, "device")} ${unhealthy === 1 ? "needs" : "need"} attention.` : devices.known === 1 ? `1 device is known${now.alarms_open ? "" : ", and it is healthy"}.` : `${num(devices.known)} devices are known${now.alarms_open ? "" : ", and none needs attention"}.`) + (lake.fresh_s == null ? "" : ` A reading can be queried ${span(Math.round(lake.fresh_s * 10) * 100)} after it was measured.`));
  const ended = !runs && !["starting", "stopping"].includes(now.state);
  steps.hidden = !first && !ended;
  if (ended) fillIfChanged(steps, "ended", command("edgewater up" + dirOption()));
  const url = now.places.find((item) => item.name === "MQTT")?.place || "";
  if (first) fillIfChanged(steps, url, firstSteps(url));

  $("#looks").hidden = !needs.length;
  fillIfChanged($("#needs"), JSON.stringify(needs), needs.map((item) => {
    const more = !item.device && item.text.endsWith("edgewater devices"), href = item.device ? deviceUrl(item.device) : item.job ? "jobs.html" : more || item.level === "warn" ? "devices.html?state=trouble" : null;
    return h("li", {}, mark(item.level), h("h3", {}, href ? h("a", { href }, safeText(item.title)) : safeText(item.title)), h("p.soft", {}, safeText(item.text)), h("span.soft", {}, item.since ? when(item.since * 1000) : ""));
  }));

  $("#warned").hidden = !warnings.length;
  fillIfChanged($("#warnings"), JSON.stringify(warnings), warnings.map((warning) => h("li", {}, mark("warn"), h("span", {}, safeText(warning.text)))));

  $("#noted").hidden = !notes.length;
  fillIfChanged($("#notes"), JSON.stringify(notes), notes.map((note) => h("li", {}, mark("idle"), h("span", {}, safeText(note.text)))));

  $("#flow").hidden = first || !runs;
  fill("#hops",
    hop("Devices", "data sources", num(devices.known), devices.known === 1 ? "device" : "devices", null, devices.backlog_batches > 3 * devices.with_backlog ? `${num(devices.backlog_batches)} batches are queued on ${count(devices.with_backlog, "device")}` : "No backlog"),
    hop("Log", "message log", perSecond(log.rows_per_s), "rows/s", log.past, "Stored durably"),
    hop("Lake", "can be queried", perSecond(lake.rows_per_s), "rows/s", lake.past, [lake.behind > 100 ? `${short(lake.behind)} batches behind` : "Up to date", lake.dead_letters ? [", ", h("a", { href: "jobs.html" }, count(lake.dead_letters, "dead letter"))] : ""]));

  $("#told").hidden = !now.alarms.length;
  fillIfChanged($("#alarms"), JSON.stringify(now.alarms), table("Service alerts", [
    { head: "Alert", slot: "a", cell: (item) => safeText(item.text) }, { head: "Service", slot: "c", cell: (item) => safeText(item.part) },
    { head: "When", num: true, slot: "b", cell: (item) => (item.at ? when(item.at * 1000) : "") }], now.alarms));

  $("#all").hidden = !now.parts.length;
  fill("#parts", table("Services", [
    { head: "Service", slot: "a", cell: (part) => safeText(part.name) },
    { head: "State", slot: "c", cell: (part) => h("span" + (part.state === "running" && !part.detail ? "" : ".bad"), {}, part.state, part.detail ? ", " : "", part.detail ? safeText(part.detail) : "", part.restarts ? `, restarted ${part.restarts === 1 ? "once" : num(part.restarts) + " times"}` : "") },
    { head: "Since", num: true, slot: "b", cell: (part) => (part.since ? when(part.since * 1000) : "") },
    { head: "Memory", num: true, slot: "d", cell: (part) => (part.memory_bytes ? num(part.memory_bytes / 1e6) + " MB" : "") }], now.parts));
  fillIfChanged($("#places"), JSON.stringify(now.places), now.places.map((item) => [h("dt", {}, item.name), h("dd", {}, h("code", {}, safeText(item.place)))]));
}
