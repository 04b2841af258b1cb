"use strict";
// Is all well, and if not: what, where, since when, and where to go on.

/** The first minute: what to do next. */
function firstSteps(url) {
  return h("div.split", {},
    h("section", {}, h("h2", {}, "Measure something here"), h("ol.steps", {},
      h("li", {}, h("p", {}, "Save this as boiler.py:"), h("pre", {}, "from edgewater import every\n\n\n@every(0.5)\ndef boiler():\n    return {\"temperature\": 71.5}")),
      h("li", {}, h("p", {}, "Run it in another terminal:"), command(`edgewater agent run boiler.py --device cellar --mqtt ${url}`)),
      h("li", {}, h("p", {}, "See it here, seconds later.")))),
    h("section", {}, h("h2", {}, "Or bring in a file"), h("p.soft", {}, "Readings from CSV, spreadsheets, JSON or Parquet, to try charts and questions at once:"), h("p", {}, h("a.button", { href: "import.html" }, "Import a file")), command("edgewater import FILE" + inDirectory())));
}
function hop(name, what, figure, unit, past, text, level) {
  return h("li", {}, h("h3", {}, name), h("p.soft.small", {}, what), h("p.rate", {}, figure, h("small", {}, " " + unit)),
    past && past.length > 1 ? spark([...Array(Math.max(0, 120 - past.length)).fill(null), ...past]) : h("span.spark", {}), h("p.small.wait." + (level || "soft"), {}, text));
}
const perSecond = (rate) => num(rate, rate && rate < 10 ? 1 : 0);
const changed = (where, key, ...children) => { if (where.dataset.key !== key) { where.dataset.key = key; fill(where, ...children); } }; // what is the same stays, with its focus

live((now) => {
  const { devices, needs = [], warnings = [], lake, log } = now, steps = $("#start"), partly = (now.parts || []).some((part) => part.state === "running");
  const runs = now.state === "running" || (!now.state && partly), off = runs ? devices.silent + devices.with_problem : 0;
  if (now.nothing) {
    fill("#well", "Nothing runs here"); fill("#sum", now.nothing);
    for (const id of ["#start", "#looks", "#warned", "#flow", "#told", "#all"]) $(id).hidden = true;
    return;
  }
  const first = runs && !devices.known && !needs.length;
  const heading = first ? "Edgewater runs. No device has sent anything yet." : needs.length ? count(needs.length, "thing needs", "things need") + " a look" : now.alarms_open ? count(now.alarms_open, "alarm lasts", "alarms last") : warnings.length ? count(warnings.length, "warning") : "All is well";
  changed($("#well"), heading, needs.length || first ? heading : now.alarms_open ? h("a", { href: "alarms.html" }, heading) : [mark(warnings.length ? "warn" : "well"), heading]);
  fill("#sum", first ? "This page changes by itself when the first row comes." : !runs ? { starting: "It is starting.", stopping: "It is being ended." }[now.state] || "Tables can be asked; nothing new comes. This starts it again:" :
    (off ? `${num(off)} of ${count(devices.known, "device")} ${off === 1 ? "needs" : "need"} a look.` : devices.known === 1 ? `1 device is known${now.alarms_open ? "" : ", and it needs no look"}.` : `${num(devices.known)} devices are known${now.alarms_open ? "" : ", and none needs a look"}.`) + (lake.fresh_s == null ? "" : ` A reading can be queried ${span(Math.round(lake.fresh_s * 10) * 100)} after it was measured.`));
  const ended = !runs && !["starting", "stopping"].includes(now.state);
  steps.hidden = !first && !ended;
  if (ended) changed(steps, "ended", command("edgewater up" + inDirectory()));
  const url = now.places.find((one) => one.name === "MQTT")?.place || "";
  if (first) changed(steps, url, firstSteps(url));

  $("#looks").hidden = !needs.length;
  changed($("#needs"), JSON.stringify(needs), needs.map((one) => {
    const more = !one.device && one.text.endsWith("edgewater devices"), href = one.device ? deviceAt(one.device) : one.job ? "jobs.html" : more || one.level === "warn" ? "devices.html?state=trouble" : null;
    return h("li", {}, mark(one.level), h("h3", {}, href ? h("a", { href }, said(one.title)) : said(one.title)), h("p.soft", {}, said(one.text)), h("span.soft", {}, one.since ? when(one.since * 1000) : ""));
  }));

  $("#warned").hidden = !warnings.length;
  changed($("#warnings"), JSON.stringify(warnings), warnings.map((warning) => h("li", {}, mark("warn"), h("span", {}, said(warning.text)))));

  $("#flow").hidden = first || !runs;
  fill("#hops",
    hop("Devices", "measure", num(devices.known), devices.known === 1 ? "device" : "devices", null, devices.backlog_batches > 3 * devices.with_backlog ? `${num(devices.backlog_batches)} batches wait on ${count(devices.with_backlog, "device")}` : "Nothing waits on them"),
    hop("Log", "durable", perSecond(log.rows_per_s), "rows/s", log.past, "Devices may forget what is here"),
    hop("Lake", "can be queried", perSecond(lake.rows_per_s), "rows/s", lake.past, [lake.behind > 100 ? `${short(lake.behind)} batches wait` : "Nothing waits", lake.dead_letters ? [", ", h("a", { href: "jobs.html" }, count(lake.dead_letters, "dead letter"))] : ""]));

  $("#told").hidden = !now.alarms.length;
  changed($("#alarms"), JSON.stringify(now.alarms), table("Alarms", [
    { head: "What", slot: "a", cell: (one) => said(one.text) }, { head: "Part", slot: "c", cell: (one) => said(one.part) },
    { head: "When", num: true, slot: "b", cell: (one) => (one.at ? when(one.at * 1000) : "") }], now.alarms));

  $("#all").hidden = !now.parts.length;
  fill("#parts", table("Parts", [
    { head: "Part", slot: "a", cell: (part) => said(part.name) },
    { head: "State", slot: "c", cell: (part) => h("span" + (part.state === "running" && !part.detail ? "" : ".bad"), {}, part.state, part.detail ? ", " : "", part.detail ? said(part.detail) : "", part.restarts ? `, started again ${part.restarts === 1 ? "once" : num(part.restarts) + " times"}` : "") },
    { head: "Since", num: true, slot: "b", cell: (part) => (part.since ? when(part.since * 1000) : "") },
    { head: "Memory", num: true, slot: "d", cell: (part) => (part.memory_bytes ? num(part.memory_bytes / 1e6) + " MB" : "") }], now.parts));
  changed($("#places"), JSON.stringify(now.places), now.places.map((one) => [h("dt", {}, one.name), h("dd", {}, h("code", {}, said(one.place)))]));
});
