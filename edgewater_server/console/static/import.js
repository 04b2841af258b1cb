"use strict";
// A file: what was understood of it, the questions that only a person can answer, then its rows. The address keeps the place.
const AGAIN_MS = 300, BUSY = ["coming", "reading", "importing"], LANDED_MS = 60e3;
const drop = $("#drop"), zones = [...new Set(["UTC", zone, ...(Intl.supportedValuesOf?.("timeZone") || [])])];
let id = new URLSearchParams(location.search).get("id"), file = null, turn = 0;

const change = (what, body) => data("do/" + what, {}, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
const failed = (error) => { turn++; fill("#found", wrong(error)); };

async function take(files) {
  if (files.length !== 1) return files.length && failed(new Error("One file at a time, please. Many at once, or a folder: edgewater import FOLDER"));
  const [one] = files;
  try {
    ({ id } = await change("file", { name: one.name, bytes: one.size }));
    history.replaceState(null, "", location.pathname + "?" + new URLSearchParams({ id }));
    follow();
    await data("do/file/" + id, {}, { method: "POST", headers: { "content-type": "application/octet-stream" }, body: one });
  } catch (error) { failed(error); }
}
/** Show how far it is until it is somewhere. */
async function follow() {
  for (const mine = ++turn; ; await new Promise((done) => setTimeout(done, AGAIN_MS))) {
    let now;
    try { now = await data("import/" + id); } catch (error) { if (mine === turn) failed(error); return; }
    if (mine !== turn) return;
    file = now;
    draw();
    if (!BUSY.includes(file.state)) return;
  }
}
/** Read it again, with more said about it. */
async function say(more, device = file.device) {
  try { await change("plan/" + id, { device, options: { ...file.options, ...more } }); follow(); } catch (error) { tell(error.message); }
}
async function bring() {
  try { await change("import/" + id, {}); follow(); } catch (error) { failed(error); }
}

// --- what is shown -------------------------------------------------------------------------------------
const size = (bytes) => (bytes < 1e6 ? `${num(Math.ceil(bytes / 1e3))} kB` : `${num(bytes / 1e6, bytes < 1e7 ? 1 : 0)} MB`);
const busy = (text, share) => [h("p", { role: "status" }, text), h("progress", { value: share, "aria-label": text })];
const head = (text) => h("div.bar", {}, h("h2", {}, said(file.name)), h("span.soft", {}, text));

function draw() {
  const { state, found } = file, again = state === "reading" && found.columns;
  drop.classList.add("chosen");
  if (state === "coming") return fill("#found", head(size(file.bytes)), busy("It comes", file.bytes ? file.came / file.bytes : null));
  if (state === "reading" && !again) return fill("#found", head(size(file.bytes)), busy("All of it is read, to find out how it is written"));
  if (state === "importing") return fill("#found", head(`${num(found.rows)} rows`), busy(file.said || "It begins", file.share));
  if (state === "imported") return landed();
  const trouble = state === "failed" ? wrong(new Error(file.said)) : "";
  if (found.question) return fill("#found", head(size(file.bytes)), question(found.question));
  if (!found.columns) return fill("#found", head(size(file.bytes)), trouble, Object.values(file.options).some((value) => value.length) ? h("p", {}, h("button", { type: "button", onclick: () => say(Object.fromEntries(Object.entries(file.options).map(([key, value]) => [key, Array.isArray(value) ? [] : ""]))) }, "Start again without answers")) : "");
  fill("#found", head(`${count(found.rows, "row")}, ${time(found.first_at)} to ${sameDay(found) ? clock.format(found.last_at * 1000).slice(0, 5) : time(found.last_at)}`), trouble,
    h("div.answers", {}, open(found), h("button.main", { type: "button", disabled: again, onclick: bring }, again ? "Reading it again" : `Import ${count(found.rows, "row")}`)),
    command(file.command), found.notes.map((note) => h("p.soft", {}, said(note))), unreadable(found), columns(found));
}
const time = (at) => `${day.format(at * 1000)}, ${clock.format(at * 1000).slice(0, 5)}`;
const sameDay = ({ first_at: first, last_at: last }) => day.format(first * 1000) === day.format(last * 1000);

/** What the file does not say, and was taken somehow. */
function open(found) {
  return [found.device == null ? "" : h("label", {}, "Device", h("input", { name: "device", value: file.device || found.device, spellcheck: "false", autocomplete: "off", onchange: (event) => say({}, event.target.value.trim()) })),
    found.zone_is_open ? h("label", {}, "Time zone, not in the file", h("select", { name: "zone", onchange: (event) => say({ timezone: event.target.value }) }, [...new Set([found.zone, ...zones])].map((name) => h("option", { selected: name === found.zone }, name)))) : ""];
}
function question({ subject, answers }) {
  return h("div.notice.warn", {}, h("p", {}, h("strong", {}, said(subject))), h("p", {}, "Only you can know. Which is right?"),
    h("ul.ways", {}, answers.map((answer) => {
      const value = (text) => say({ [answer.field]: answer.several ? text.split("\n") : text });
      const rows = answer.rows.map((row) => h("li", {}, row.map((cell, i) => [i ? ", " : "", said(cell)])));
      if (answer.value) return h("li", {}, h("button", { type: "button", onclick: () => value(answer.value) }, said(answer.meaning || answer.value.replace("\n", " and "))), h("ul.soft.small", {}, rows));
      return h("li", {}, h("form.bar", { onsubmit: (event) => { event.preventDefault(); value(event.target.said.value.trim()); } }, h("label", {}, said(answer.meaning), " ", h("input", { name: "said", required: true, autocomplete: "off" })), h("button", {}, "Take this")));
    })));
}
const MEANINGS = { time: "time", name: "name of a reading", value: "its value" };
function columns(found) {
  const readings = found.columns.filter((one) => one.meaning === "reading").map((one) => one.name);
  const mean = (one, meaning) => {
    const others = readings.filter((name) => name !== one.name), more = {};
    if (meaning === "device") more.device_column = one.name;
    else if (one.meaning === "device") more.device_column = "";
    if (meaning === "left out") more.columns = others;
    else if (file.options.columns.length) more.columns = meaning === "reading" ? [...others, one.name] : others;
    say(more);
  };
  const lands = (one) => (one.lands == null ? h("span.soft", {}, "nothing") : one.meaning === "time" ? time(one.lands) : typeof one.lands === "number" ? `${one.lands} ${one.unit}` : said(one.lands));
  return [table("Columns", [
    { head: "In the file", slot: "a", cut: true, cell: (one) => said(one.name) },
    { head: "First value", slot: "c", cut: true, cell: (one) => h("span.soft", {}, one.first ? said(one.first) : "none", phone([" lands as ", lands(one)])) },
    { head: "Read as", slot: "tall", cell: (one) => MEANINGS[one.meaning] || h("select", { "aria-label": `${one.name} is read as`, onchange: (event) => mean(one, event.target.value) }, ["reading", "device", "left out"].map((kind) => h("option", { selected: kind === one.meaning }, kind))) },
    { head: "Lands as", cut: true, cell: lands }], found.columns),
  found.more_columns ? h("p.soft", {}, `${count(found.more_columns, "more column")}, read alike.`) : ""];
}
function unreadable({ unreadable: { count: many, rows, lines }, rows: all }) {
  if (!many) return "";
  return h("div", {}, h("p", {}, `${count(many, "line")} ${many === 1 ? "cannot be read and goes" : "cannot be read and go"} to the dead letters`, rows < all ? `, of the first ${num(rows)}:` : ":"),
    h("ul.soft.small", {}, lines.map((one) => h("li", {}, `line ${num(one.line)}: `, said(one.reason))), many > lines.length ? h("li", {}, `and ${num(many - lines.length)} more`) : ""));
}
/** It is in the log; the link to it comes when the tables have it. */
async function landed() {
  const mine = turn, device = file.device || file.found.device || file.found.columns.find((one) => one.meaning === "device")?.lands, until = Date.now() + LANDED_MS;
  const next = h("p.bar", { role: "status" }, "The tables get it in a few seconds.");
  fill("#found", head("All of it is in the log"), h("pre", {}, saidLines(file.said)), next);
  while (mine === turn && Date.now() < until) {
    const known = await data("devices", { q: device, rows: 1000 }).then(({ devices }) => devices.some((one) => one.device === device), () => false);
    if (known) return fill(next, h("a.button", { href: deviceAt(device) }, h("span", {}, "Show ", said(device))), h("a.button", { href: "devices.html" }, "Show all devices"));
    await new Promise((done) => setTimeout(done, 1000));
  }
}

for (const [name, over] of [["dragover", true], ["dragleave", false], ["drop", false]]) addEventListener(name, (event) => {
  event.preventDefault();
  drop.classList.toggle("over", over);
  if (name !== "drop") return;
  if ([...event.dataTransfer.items].some((one) => one.webkitGetAsEntry?.()?.isDirectory)) failed(new Error("A folder does not fit through a browser. It takes all files in it: edgewater import FOLDER"));
  else take(event.dataTransfer.files);
});
$("#file").addEventListener("change", (event) => { take(event.target.files); event.target.value = ""; });
me.then(({ role }) => {
  if (role === "change") { if (id) follow(); return; }
  let shown = false;
  live(() => { if (!shown) fill("#choose", h("p", {}, "You may look. Whoever may change things can import a file here, or with this command:"), command("edgewater import FILE" + inDirectory())); shown = true; });
}, failed);
