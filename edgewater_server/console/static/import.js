"use strict";
// The import page: upload a file, preview it, answer questions about its format, and import it. The URL holds the upload id.
const REFRESH_MS = 300, BUSY = ["coming", "reading", "importing"], VISIBLE_TIMEOUT_MS = 60e3;
const drop = $("#drop"), zones = [...new Set(["UTC", zone, ...(Intl.supportedValuesOf?.("timeZone") || [])])];
let id = new URLSearchParams(location.search).get("id"), file = null, latestRequest = 0;

const change = (what, body) => data("do/" + what, {}, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
const failed = (error) => { latestRequest++; fill("#found", errorNotice(error)); };

async function upload(files) {
  if (files.length !== 1) return files.length && failed(new Error("Upload one file at a time. For several files or a folder, use: edgewater import FOLDER"));
  const [item] = files;
  try {
    ({ id } = await change("file", { name: item.name, bytes: item.size }));
    history.replaceState(null, "", location.pathname + "?" + new URLSearchParams({ id }));
    pollProgress();
    // An upload has its own progress bar, so it does not count as loading.
    await sendRequest("do/file/" + id, {}, { method: "POST", headers: { "content-type": "application/octet-stream" }, body: item }, (response) => response.json());
  } catch (error) { failed(error); }
}
/** Poll and show the file's progress until the current step has finished. */
async function pollProgress() {
  for (const thisRequest = ++latestRequest; ; await new Promise((done) => setTimeout(done, REFRESH_MS))) {
    let now;
    try { now = await data("import/" + id); } catch (error) { if (thisRequest === latestRequest) failed(error); return; }
    if (thisRequest !== latestRequest) return;
    file = now;
    draw();
    if (!BUSY.includes(file.state)) return;
  }
}
/** Run the preview again with additional options. */
async function setOptions(more, device = file.device) {
  try { await change("plan/" + id, { device, options: { ...file.options, ...more } }); pollProgress(); } catch (error) { showToast(error.message); }
}
async function startImport(overlap = "") {
  try { await change("import/" + id, { overlap }); pollProgress(); } catch (error) { failed(error); }
}

// --- rendering -----------------------------------------------------------------------------------------
const size = (bytes) => (bytes < 1e6 ? `${num(Math.ceil(bytes / 1e3))} kB` : `${num(bytes / 1e6, bytes < 1e7 ? 1 : 0)} MB`);
const busy = (text, share) => [h("p", { role: "status" }, text), h("progress", { value: share, "aria-label": text })];
const head = (text) => h("div.bar", {}, h("h2", {}, safeText(file.name)), h("span.soft", {}, text));

function draw() {
  const { state, found: preview } = file, refreshing = state === "reading" && preview.columns;
  drop.classList.add("chosen");
  if (state === "coming") return fill("#found", head(size(file.bytes)), busy("Uploading", file.bytes ? file.came / file.bytes : null));
  if (state === "reading" && !refreshing) return fill("#found", head(size(file.bytes)), busy("Reading the whole file to detect its format"));
  if (state === "importing") return fill("#found", head(count(preview.rows, "row")), busy(file.said || "Starting", file.share));
  if (state === "imported") return showImported();
  const notice = file.overlap ? overlapQuestion(file.overlap) : state === "failed" ? errorNotice(new Error(file.said)) : "";
  if (preview.question) return fill("#found", head(size(file.bytes)), question(preview.question));
  if (!preview.columns) return fill("#found", head(size(file.bytes)), notice, Object.values(file.options).some((value) => value.length) ? h("p", {}, h("button", { type: "button", onclick: () => setOptions(Object.fromEntries(Object.entries(file.options).map(([key, value]) => [key, Array.isArray(value) ? [] : ""]))) }, "Reset the options")) : "");
  fill("#found", head(`${count(preview.rows, "row")}, ${time(preview.first_at)} to ${sameDay(preview) ? clock.format(preview.last_at * 1000).slice(0, 5) : time(preview.last_at)}`), notice,
    h("div.answers", {}, guessedInputs(preview), h("button.main", { type: "button", disabled: refreshing, onclick: () => startImport() }, refreshing ? "Updating the preview" : `Import ${count(preview.rows, "row")}`)),
    command(file.command), preview.notes.map((note) => h("p.soft", {}, safeText(note))), unreadable(preview), columns(preview));
}
const time = (at) => `${day.format(at * 1000)}, ${clock.format(at * 1000).slice(0, 5)}`;
const sameDay = ({ first_at: first, last_at: last }) => day.format(first * 1000) === day.format(last * 1000);

/** Build the inputs for values that the file does not specify, prefilled with the guesses. */
function guessedInputs(preview) {
  return [preview.device == null ? "" : h("label", {}, "Device", h("input", { name: "device", value: file.device || preview.device, spellcheck: "false", autocomplete: "off", onchange: (event) => setOptions({}, event.target.value.trim()) })),
    preview.zone_is_open ? h("label", {}, "Time zone, not in the file", h("select", { name: "zone", onchange: (event) => setOptions({ timezone: event.target.value }) }, [...new Set([preview.zone, ...zones])].map((name) => h("option", { selected: name === preview.zone }, name)))) : ""];
}
function question({ subject, answers }) {
  return h("div.notice.warn", {}, h("p", {}, h("strong", {}, safeText(subject))), h("p", {}, "This cannot be detected from the file. Which is correct?"),
    h("ul.ways", {}, answers.map((answer) => {
      const value = (text) => setOptions({ [answer.field]: answer.several ? text.split("\n") : text });
      const rows = answer.rows.map((row) => h("li", {}, row.map((cell, i) => [i ? ", " : "", safeText(cell)])));
      if (answer.value) return h("li", {}, h("button", { type: "button", onclick: () => value(answer.value) }, safeText(answer.meaning || answer.value.replace("\n", " and "))), h("ul.soft.small", {}, rows));
      return h("li", {}, h("form.bar", { onsubmit: (event) => { event.preventDefault(); value(event.target.said.value.trim()); } }, h("label", {}, safeText(answer.meaning), " ", h("input", { name: "said", required: true, autocomplete: "off" })), h("button", {}, "Use this")));
    })));
}
function overlapQuestion({ subject, answers }) {
  return h("div.notice.warn", {}, h("p", {}, h("strong", {}, safeText(subject))), h("p", {}, "Nothing has been imported. What should happen?"),
    h("ul.ways", {}, answers.map(({ value, meaning }) => h("li", {}, h("button", { type: "button", onclick: () => startImport(value) }, safeText(meaning))))));
}
const MEANINGS = { time: "time", name: "name of a reading", value: "its value" };
function columns(preview) {
  const readings = preview.columns.filter((item) => item.meaning === "reading").map((item) => item.name);
  const setMeaning = (item, meaning) => {
    const others = readings.filter((name) => name !== item.name), more = {};
    if (meaning === "device") more.device_column = item.name;
    else if (item.meaning === "device") more.device_column = "";
    if (meaning === "left out") more.columns = others;
    else if (file.options.columns.length) more.columns = meaning === "reading" ? [...others, item.name] : others;
    setOptions(more);
  };
  const importedValue = (item) => (item.lands == null ? h("span.soft", {}, "nothing") : item.meaning === "time" ? time(item.lands) : typeof item.lands === "number" ? `${item.lands} ${item.unit}` : safeText(item.lands));
  return [table("Columns", [
    { head: "In the file", slot: "a", cut: true, cell: (item) => safeText(item.name) },
    { head: "First value", slot: "c", cut: true, cell: (item) => h("span.soft", {}, item.first ? safeText(item.first) : "none", phone([" imported as ", importedValue(item)])) },
    { head: "Read as", slot: "tall", cell: (item) => MEANINGS[item.meaning] || h("select", { "aria-label": `${item.name} is read as`, onchange: (event) => setMeaning(item, event.target.value) }, ["reading", "device", "left out"].map((kind) => h("option", { selected: kind === item.meaning }, kind))) },
    { head: "Imported as", cut: true, cell: importedValue }], preview.columns),
  preview.more_columns ? h("p.soft", {}, `${count(preview.more_columns, "more column")}, read the same way.`) : ""];
}
function unreadable({ unreadable: { count: many, rows, lines }, rows: all }) {
  if (!many) return "";
  return h("div", {}, h("p", {}, `${count(many, "line")} ${many === 1 ? "cannot be read and goes" : "cannot be read and go"} to the dead letters`, rows < all ? `, of the first ${num(rows)}:` : ":"),
    h("ul.soft.small", {}, lines.map((item) => h("li", {}, `line ${num(item.line)}: `, safeText(item.reason))), many > lines.length ? h("li", {}, `and ${num(many - lines.length)} more`) : ""));
}
/** Show the finished import. The rows are in the message log, and the link appears once the tables have the device. */
async function showImported() {
  const thisRequest = latestRequest, device = file.device || file.found.device || file.found.columns.find((item) => item.meaning === "device")?.lands, until = Date.now() + VISIBLE_TIMEOUT_MS;
  const next = h("p.bar", { role: "status" }, "The rows will be in the tables in a few seconds.");
  fill("#found", head("All rows are stored in the log"), h("pre", {}, safeLines(file.said)), next);
  while (thisRequest === latestRequest && Date.now() < until) {
    const isListed = await data("devices", { q: device, rows: 1000 }).then(({ devices }) => devices.some((item) => item.device === device), (error) => { fill(next, "The device list could not be loaded. ", safeText(error.message)); return false; });
    if (isListed) return fill(next, h("a.button", { href: deviceUrl(device) }, h("span", {}, "Show ", safeText(device))), h("a.button", { href: "devices.html" }, "Show all devices"));
    await new Promise((done) => setTimeout(done, 1000));
  }
}

for (const [name, over] of [["dragover", true], ["dragleave", false], ["drop", false]]) addEventListener(name, (event) => {
  event.preventDefault();
  drop.classList.toggle("over", over);
  if (name !== "drop") return;
  if ([...event.dataTransfer.items].some((item) => item.webkitGetAsEntry?.()?.isDirectory)) failed(new Error("A folder cannot be uploaded. To import all its files, use: edgewater import FOLDER"));
  else upload(event.dataTransfer.files);
});
$("#file").addEventListener("change", (event) => { upload(event.target.files); event.target.value = ""; });
// On a slow link, a file can be chosen before this script has arrived.
if ($("#file").files.length) $("#file").dispatchEvent(new Event("change"));
const start = () => me.then(({ role }) => {
  if (role === "change") { if (id) pollProgress(); return; }
  let shown = false;
  live(() => { if (!shown) fill("#choose", h("p", {}, "You are a viewer. An editor can import a file here, or with this command:"), command("edgewater import FILE" + dirOption())); shown = true; });
}, (error) => fill("#found", errorNotice(error, () => { fill("#found"); start(); })));
start();
