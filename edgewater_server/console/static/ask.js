"use strict";
// SQL with the names that exist, and the answer as a table, or all of it as CSV.
const QUESTIONS = [
  ["Newest", "SELECT ts, device, name, value\nFROM readings\nORDER BY ts DESC\nLIMIT 100"],
  ["Side by side", "FROM wide\nORDER BY ts DESC\nLIMIT 100"],
  ["Summary", "SELECT device, name, sum(count) AS rows, min(min) AS lowest, sum(sum) / sum(count) AS mean, max(max) AS highest\nFROM readings_1m\nWHERE minute > now() - INTERVAL 1 DAY\nGROUP BY ALL\nORDER BY ALL"],
  ["Dead letters", "SELECT received_at, device, reason\nFROM dead_letters\nORDER BY received_at DESC\nLIMIT 100"],
];
const form = $("#ask"), box = form.sql, asked = new URLSearchParams(location.search).get("sql");
let drawn = new URLSearchParams(location.search).has("chart"); // as lines, where the answer has a time and numbers
let names = ["readings", "readings_1m", "readings_text", "wide"], tables = names, fits = [], turn = 0;

function tabs() {
  fill("#saved", QUESTIONS.map(([name, sql]) => h("button", { type: "button", "aria-pressed": String(box.value === sql), onclick: () => { box.value = sql; run(); } }, name)));
}
const question = () => ({ method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ sql: box.value }) });
async function run() {
  const mine = ++turn;
  tabs();
  address();
  fill("#answer", h("p.soft", {}, "Asking"));
  let found;
  try { found = await data("ask", {}, question()); } catch (error) { if (mine === turn) fill("#answer", wrong(error)); return; }
  if (mine !== turn) return;
  show(found);
}
const address = () => history.replaceState(null, "", location.pathname + "?" + new URLSearchParams({ sql: box.value, ...(drawn ? { chart: "" } : {}) }));
function show(found) {
  const { columns, rows, chart } = found, many = found.more ? `More than ${num(found.count)} rows` : count(found.count, "row"), asChart = drawn && chart.plots.length;
  const ways = chart.plots.length ? h("span.choice.end", { role: "group", "aria-label": "Show as" }, [["Table", false], ["Chart", true]].map(([name, way]) => h("button", { type: "button", "aria-pressed": String(way === Boolean(asChart)), onclick: () => { drawn = way; address(); show(found); } }, name))) : "";
  fill("#answer", h("div.bar", {}, h("h2", {}, many), h("span.soft", {}, `in ${num(found.seconds, 2)} s, as of transaction ${num(found.transaction)}`), ways, h("button" + (ways ? "" : ".end"), { type: "button", onclick: download }, "CSV")),
    asChart ? lines(chart, found.count) : h("div.wide", { tabindex: "0", role: "region", "aria-label": "Answer" }, table("Answer", columns.map(({ name, number }, i) => ({ head: said(name), num: number, cell: (row) => (name === "device" && row[i] ? deviceLink(row[i]) : said(row[i])) })), rows, tables.length > 1 ? "No rows fit." : ["No device has sent anything yet. ", h("a", { href: "./" }, "Show the first steps")], false)),
    !asChart && found.count > rows.length ? h("p.soft", {}, `The first ${num(rows.length)}. The download has all.`) : "");
}
/** A plot for each number, a line for each text beside it; all share their time. */
function lines({ plots, rows, left_out: more }, all) {
  const times = plots.flatMap((one) => one.lines.flatMap((line) => line.points.map(([at]) => at))), from = Math.min(...times) * 1000, to = Math.max(...times) * 1000;
  const keys = [...new Set(plots.flatMap((one) => one.lines.map((line) => line.name)))];
  return [plots.map((one) => {
    const x = [...new Set(one.lines.flatMap((line) => line.points.map(([at]) => at)))].sort((a, b) => a - b), where = h("div.plot", { role: "img", "aria-label": `${one.name} over time` });
    const drawing = one.lines.map((line) => { const known = new Map(line.points), i = keys.indexOf(line.name); return { x, mean: x.map((at) => known.get(at)), color: shade(i), dash: dashed(i) }; });
    requestAnimationFrame(() => { if (where.isConnected) plot(where, { lines: drawing, from, to, height: plots.length > 1 ? 160 : 320 }); });
    return h("div", {}, h("h3", {}, said(one.name)), where);
  }),
  keys.length > 1 ? h("ul.bar.keys", {}, keys.map((name, i) => h("li", {}, h("span.line", {}, swatch(i), said(name || "(no name)"))))) : "",
  h("p.soft.small", {}, [all > rows ? `Drawn are the first ${num(rows)} rows.` : "", more ? ` ${count(more, "more line")} would not be told apart.` : "", ` Times are in ${zone}.`].join("").trim())];
}
async function download(event) {
  const button = event.target;
  button.disabled = true;
  try {
    const address = URL.createObjectURL(await (await get("csv", {}, question())).blob());
    h("a", { href: address, download: "answer.csv" }).click();
    setTimeout(() => URL.revokeObjectURL(address), 60e3);
    tell("Saved as answer.csv", `edgewater query ${shell(box.value)}${inDirectory()} --output answer.csv`);
  } catch (error) { fill("#answer", wrong(error)); }
  button.disabled = false;
}

// Names that fit the word being typed; Tab takes the first, Escape sends them away.
const word = () => box.value.slice(0, box.selectionStart).match(/\w*$/)[0];
function offer() {
  const typed = word().toLowerCase();
  fits = typed && document.activeElement === box ? names.filter((name) => name.toLowerCase().startsWith(typed) && name.toLowerCase() !== typed) : [];
  fill("#words", (fits.length ? fits : tables).slice(0, 8).map((name) => h("button", { type: "button", onclick: () => take(name) }, said(name))), fits.length ? h("span.soft.small", {}, "Tab takes the first") : "");
}
function take(name) {
  box.setRangeText(/^\w+$/.test(name) ? name : `"${name.replaceAll('"', '""')}"`, box.selectionStart - word().length, box.selectionStart, "end");
  box.focus(); offer();
}
box.addEventListener("input", offer);
box.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) { event.preventDefault(); run(); }
  if (event.key === "Tab" && !event.shiftKey && fits.length) { event.preventDefault(); take(fits[0]); fits = []; }
  if (event.key === "Escape") fits = [];
});
form.addEventListener("submit", (event) => { event.preventDefault(); run(); });
data("tables").then((found) => { tables = [...Object.keys(found), "wide"]; names = [...new Set([...tables, ...Object.values(found).flat()])]; offer(); }, () => {});
box.value = asked || QUESTIONS[0][1];
tabs(); offer();
if (asked) fill("#answer", h("p.soft", {}, "This question came with the address. Run it if it is one you want to ask.")); else run();
