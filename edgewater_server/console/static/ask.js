"use strict";
// The SQL page: an editor with name completion, the list of tables, and the result as a table, a chart or a download.
const sqlZone = globalThis.consoleSettings?.timezone;
// Hourly rollups do not add up to the days of a zone such as India's.
const [ROLLUP, ROLLUP_TIME] = sqlZone && /:(30|45)$/.test(timeFormat({ timeZoneName: "longOffset" }).format()) ? ["readings_1m", "minute"] : ["readings_1h", "hour"];
const EXAMPLES = [
  ["Newest", "SELECT ts, device, name, value\nFROM readings\nORDER BY ts DESC\nLIMIT 100"],
  ["Side by side", "FROM wide\nORDER BY ts DESC\nLIMIT 100"],
  ["Summary", "SELECT device, name, sum(count) AS rows, min(min) AS lowest, sum(sum) / sum(count) AS mean, max(max) AS highest\nFROM readings_1m\nWHERE minute > now() - INTERVAL 1 DAY\nGROUP BY ALL\nORDER BY ALL"],
  ["Daily means", `SELECT time_bucket(INTERVAL 24 HOUR, ${ROLLUP_TIME}) AS day, device, name, sum(sum) / sum(count) AS mean\nFROM ${ROLLUP}\nWHERE ${ROLLUP_TIME} >= current_date - 30\nGROUP BY ALL\nORDER BY ALL`],
  ["Dead letters", "SELECT received_at, device, reason\nFROM dead_letters\nORDER BY received_at DESC\nLIMIT 100"],
];
const COLUMNS_SHOWN = 12, DOWNLOADS = [["CSV", "csv"], ["Excel", "xlsx"]];
const form = $("#ask"), box = form.sql, linkedSql = new URLSearchParams(location.search).get("sql");
let wantsChart = new URLSearchParams(location.search).has("chart"); // Show a chart, if the result has a time column and numbers.
let names = [], reservedWords = [], isLakeEmpty = false, shownResult = null, completions = [], latestRequest = 0;

function tabs() {
  fill("#saved", EXAMPLES.map(([name, sql]) => h("button", { type: "button", "aria-pressed": String(box.value === sql), onclick: () => { box.value = sql; run(); } }, name)));
}
const requestOptions = (sql) => ({ method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ sql }) });
async function run() {
  const thisRequest = ++latestRequest, sql = box.value;
  shownResult = null;
  tabs();
  address();
  fill("#answer", h("p.soft", {}, "Running"));
  let result;
  try { result = await data("ask", {}, requestOptions(sql)); } catch (error) { if (thisRequest === latestRequest) fill("#answer", errorNotice(error)); return; }
  if (thisRequest !== latestRequest) return;
  show({ ...result, sql });
}
const address = () => history.replaceState(null, "", location.pathname + "?" + new URLSearchParams({ sql: box.value, ...(wantsChart ? { chart: "" } : {}) }));
function show(result) {
  shownResult = result;
  const { columns, rows, chart } = result, rowCount = result.more ? `More than ${num(result.count)} rows` : count(result.count, "row"), asChart = wantsChart && chart.plots.length;
  const viewSwitch = chart.plots.length ? h("span.choice.end", { role: "group", "aria-label": "Show as" }, [["Table", false], ["Chart", true]].map(([name, isChart]) => h("button", { type: "button", "aria-pressed": String(isChart === Boolean(asChart)), onclick: () => { wantsChart = isChart; address(); show(result); } }, name))) : "";
  fill("#answer", h("div.bar", {}, h("h2", {}, rowCount), h("span.soft", {}, `in ${num(result.seconds, 2)} s, as of transaction ${num(result.transaction)}`), viewSwitch,
    DOWNLOADS.map(([name, extension], i) => h("button" + (i || viewSwitch ? "" : ".end"), { type: "button", onclick: (event) => download(event.target, result.sql, extension) }, name))),
    h("div", { id: "unsaved", hidden: true }),
    asChart ? lines(chart, result.count) : h("div.wide", { tabindex: "0", role: "region", "aria-label": "Result" }, table("Result", columns.map(({ name, number }, i) => ({ head: safeText(name), num: number, cell: (row) => (name === "device" && row[i] ? deviceLink(row[i]) : safeText(row[i])) })), rows, !isLakeEmpty ? "No rows match." : ["No device has sent anything yet. ", h("a", { href: "./" }, "Show the first steps")], false)),
    !asChart && result.count > rows.length ? h("p.soft", {}, `Showing the first ${num(rows.length)}. A download has all rows.`) : "");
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
/** Download all rows of the query whose result is shown, even if the editor has other text by now. */
async function download(button, sql, extension) {
  const file = "result." + extension, notice = $("#unsaved");
  button.disabled = notice.hidden = true;
  try {
    await saveAs(file, extension, {}, requestOptions(sql));
    showToast("Saved as " + file, `edgewater query ${shell(sql)}${dirOption()}${sqlZone ? " --timezone " + shell(sqlZone) : ""} --output ${file}`);
  } catch (error) { notice.hidden = false; fill(notice, errorNotice(error)); }
  button.disabled = false;
}

// The list of tables. A click on a name inserts it into the query.
const nameButton = (name) => h("button", { type: "button", onclick: () => insert(name, box.selectionStart) }, safeText(name));
function listedTable({ name, is_view: isView, columns, error }) {
  const rest = columns.slice(COLUMNS_SHOWN), list = h("p.columns", {}, columns.slice(0, COLUMNS_SHOWN).map(nameButton),
    rest.length > 0 && h("button.ink", { type: "button", onclick: () => fill(list, columns.map(nameButton)) }, `and ${num(rest.length)} more`));
  return h("li", {}, h("h3", {}, nameButton(name), isView && h("span.soft.small", {}, " view")), error ? h("p.bad.small", {}, safeText(error)) : list);
}
async function drawTables() {
  let response;
  try { response = await data("tables"); } catch (error) { fill("#tables", errorNotice(error, drawTables)); return; }
  const { tables } = response, internal = tables.filter((item) => item.is_internal), others = tables.filter((item) => !item.is_internal);
  names = [...new Set([others, internal].flatMap((group) => [...group.map((item) => item.name), ...group.flatMap((item) => item.columns)]))];
  fill("#tables", h("ul", {}, others.map(listedTable)), internal.length > 0 && h("details", {}, h("summary.soft", {}, count(internal.length, "internal table")), h("ul", {}, internal.map(listedTable))));
  reservedWords = response.reserved_words;
  isLakeEmpty = response.is_empty;
  if (isLakeEmpty && shownResult?.count === 0) show(shownResult);
}

// Completions for the word being typed. Tab accepts the first one, and Escape dismisses them.
const currentWord = () => box.value.slice(0, box.selectionStart).match(/\w*$/)[0];
function showCompletions() {
  const typed = currentWord().toLowerCase();
  completions = typed && document.activeElement === box ? names.filter((name) => name.toLowerCase().startsWith(typed) && name.toLowerCase() !== typed) : [];
  fill("#words", completions.slice(0, 8).map((name) => h("button", { type: "button", onclick: () => complete(name) }, safeText(name))), completions.length ? h("span.soft.small", {}, "Tab accepts the first") : "");
}
const complete = (name) => insert(name, box.selectionStart - currentWord().length);
/** Replace the text from `start` to the end of the selection with a name, quoted if necessary. */
function insert(name, start) {
  const space = /[\w"]/.test(box.value[start - 1] || "") ? " " : "";
  box.setRangeText(space + (/^[a-z_]\w*$/i.test(name) && !reservedWords.includes(name.toLowerCase()) ? name : `"${name.replaceAll('"', '""')}"`), start, box.selectionEnd, "end");
  box.focus(); showCompletions();
}
box.addEventListener("input", showCompletions);
box.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) { event.preventDefault(); run(); }
  if (event.key === "Tab" && !event.shiftKey && completions.length) { event.preventDefault(); complete(completions[0]); completions = []; }
  if (event.key === "Escape") completions = [];
});
form.addEventListener("submit", (event) => { event.preventDefault(); run(); });
drawTables();
fill("#zone", `Times and calendar days are in ${sqlZone || "UTC"}.`);
box.value = linkedSql || EXAMPLES[0][1];
tabs(); showCompletions();
if (linkedSql) fill("#answer", h("p.soft", {}, "This query came from a link. Review it before you run it.")); else run();
