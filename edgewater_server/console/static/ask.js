"use strict";
// The SQL page: an editor with name completion, and the result as a table, a chart or a CSV download.
const EXAMPLES = [
  ["Newest", "SELECT ts, device, name, value\nFROM readings\nORDER BY ts DESC\nLIMIT 100"],
  ["Side by side", "FROM wide\nORDER BY ts DESC\nLIMIT 100"],
  ["Summary", "SELECT device, name, sum(count) AS rows, min(min) AS lowest, sum(sum) / sum(count) AS mean, max(max) AS highest\nFROM readings_1m\nWHERE minute > now() - INTERVAL 1 DAY\nGROUP BY ALL\nORDER BY ALL"],
  ["Daily means", "SELECT time_bucket(INTERVAL 24 HOUR, hour) AS day, device, name, sum(sum) / sum(count) AS mean\nFROM readings_1h\nWHERE hour >= current_date - 30\nGROUP BY ALL\nORDER BY ALL"],
  ["Dead letters", "SELECT received_at, device, reason\nFROM dead_letters\nORDER BY received_at DESC\nLIMIT 100"],
];
const VIEWS = ["latest", "readings_1h", "wide"];
const form = $("#ask"), box = form.sql, linkedSql = new URLSearchParams(location.search).get("sql");
let wantsChart = new URLSearchParams(location.search).has("chart"); // Show a chart, if the result has a time column and numbers.
let names = ["readings", "readings_1h", "readings_1m", "readings_text", "wide"], tables = names, completions = [], latestRequest = 0;

function tabs() {
  fill("#saved", EXAMPLES.map(([name, sql]) => h("button", { type: "button", "aria-pressed": String(box.value === sql), onclick: () => { box.value = sql; run(); } }, name)));
}
const requestOptions = () => ({ method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ sql: box.value }) });
async function run() {
  const thisRequest = ++latestRequest;
  tabs();
  address();
  fill("#answer", h("p.soft", {}, "Running"));
  let result;
  try { result = await data("ask", {}, requestOptions()); } catch (error) { if (thisRequest === latestRequest) fill("#answer", errorNotice(error)); return; }
  if (thisRequest !== latestRequest) return;
  show(result);
}
const address = () => history.replaceState(null, "", location.pathname + "?" + new URLSearchParams({ sql: box.value, ...(wantsChart ? { chart: "" } : {}) }));
function show(result) {
  const { columns, rows, chart } = result, rowCount = result.more ? `More than ${num(result.count)} rows` : count(result.count, "row"), asChart = wantsChart && chart.plots.length;
  const viewSwitch = chart.plots.length ? h("span.choice.end", { role: "group", "aria-label": "Show as" }, [["Table", false], ["Chart", true]].map(([name, isChart]) => h("button", { type: "button", "aria-pressed": String(isChart === Boolean(asChart)), onclick: () => { wantsChart = isChart; address(); show(result); } }, name))) : "";
  fill("#answer", h("div.bar", {}, h("h2", {}, rowCount), h("span.soft", {}, `in ${num(result.seconds, 2)} s, as of transaction ${num(result.transaction)}`), viewSwitch, h("button" + (viewSwitch ? "" : ".end"), { type: "button", onclick: download }, "CSV")),
    asChart ? lines(chart, result.count) : h("div.wide", { tabindex: "0", role: "region", "aria-label": "Result" }, table("Result", columns.map(({ name, number }, i) => ({ head: safeText(name), num: number, cell: (row) => (name === "device" && row[i] ? deviceLink(row[i]) : safeText(row[i])) })), rows, tables.some((name) => !VIEWS.includes(name)) ? "No rows match." : ["No device has sent anything yet. ", h("a", { href: "./" }, "Show the first steps")], false)),
    !asChart && result.count > rows.length ? h("p.soft", {}, `Showing the first ${num(rows.length)}. The CSV download has all rows.`) : "");
}
/** Draw one plot per numeric column, with a line for each combination of string values. The plots share their time axis. */
function lines({ plots, rows, left_out: more }, all) {
  const times = plots.flatMap((chartPlot) => chartPlot.lines.flatMap((line) => line.points.map(([at]) => at))), from = Math.min(...times) * 1000, to = Math.max(...times) * 1000;
  const keys = [...new Set(plots.flatMap((chartPlot) => chartPlot.lines.map((line) => line.name)))];
  return [plots.map((chartPlot) => {
    const x = [...new Set(chartPlot.lines.flatMap((line) => line.points.map(([at]) => at)))].sort((a, b) => a - b), where = h("div.plot", { role: "img", "aria-label": `${chartPlot.name} over time` });
    const drawing = chartPlot.lines.map((line) => { const byTime = new Map(line.points), i = keys.indexOf(line.name); return { x, mean: x.map((at) => byTime.get(at)), color: shade(i), dash: dashed(i) }; });
    requestAnimationFrame(() => { if (where.isConnected) plot(where, { lines: drawing, from, to, height: plots.length > 1 ? 160 : 320 }); });
    return h("div", {}, h("h3", {}, safeText(chartPlot.name)), where);
  }),
  keys.length > 1 ? h("ul.bar.keys", {}, keys.map((name, i) => h("li", {}, h("span.line", {}, swatch(i), safeText(name || "(no name)"))))) : "",
  h("p.soft.small", {}, [all > rows ? `Only the first ${num(rows)} rows are drawn.` : "", more ? ` ${count(more, "more line")} not shown.` : "", ` Times are in ${zone}.`].join("").trim())];
}
async function download(event) {
  const button = event.target;
  button.disabled = true;
  try {
    await saveAs("result.csv", "csv", {}, requestOptions());
    showToast("Saved as result.csv", `edgewater query ${shell(box.value)}${dirOption()} --output result.csv`);
  } catch (error) { fill("#answer", errorNotice(error)); }
  button.disabled = false;
}

// Completions for the word being typed. Tab accepts the first one, and Escape dismisses them.
const currentWord = () => box.value.slice(0, box.selectionStart).match(/\w*$/)[0];
function showCompletions() {
  const typed = currentWord().toLowerCase();
  completions = typed && document.activeElement === box ? names.filter((name) => name.toLowerCase().startsWith(typed) && name.toLowerCase() !== typed) : [];
  fill("#words", (completions.length ? completions : tables).slice(0, 8).map((name) => h("button", { type: "button", onclick: () => complete(name) }, safeText(name))), completions.length ? h("span.soft.small", {}, "Tab accepts the first") : "");
}
function complete(name) {
  box.setRangeText(/^\w+$/.test(name) ? name : `"${name.replaceAll('"', '""')}"`, box.selectionStart - currentWord().length, box.selectionStart, "end");
  box.focus(); showCompletions();
}
box.addEventListener("input", showCompletions);
box.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) { event.preventDefault(); run(); }
  if (event.key === "Tab" && !event.shiftKey && completions.length) { event.preventDefault(); complete(completions[0]); completions = []; }
  if (event.key === "Escape") completions = [];
});
form.addEventListener("submit", (event) => { event.preventDefault(); run(); });
data("tables").then((result) => { tables = [...new Set([...Object.keys(result), ...VIEWS])]; names = [...new Set([...tables, ...Object.values(result).flat()])]; showCompletions(); }, () => {});
box.value = linkedSql || EXAMPLES[0][1];
tabs(); showCompletions();
if (linkedSql) fill("#answer", h("p.soft", {}, "This query came from a link. Review it before you run it.")); else run();
