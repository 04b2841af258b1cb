"use strict";
// The charts page: one plot per reading name, for any devices and time range. The URL holds the whole selection.
const params = new URLSearchParams(location.search), REFRESH_MS = 10e3, ZOOM_MIN_MS = 10 * 60e3, LINES_MAX = 12;
const SPANS = [["1 h", 3600e3], ["1 day", 86400e3], ["1 week", 7 * 86400e3], ["1 month", 30 * 86400e3], ["1 year", 365 * 86400e3]];
const names = params.getAll("r");
let lines = params.getAll("d").slice(0, LINES_MAX).map((device, i) => ({ device, name: names[i] || "" }));
// The time range is either fixed, or a window that ends now and moves with the clock.
let fixedRange = Number(params.get("to")) > Number(params.get("from")) ? [Number(params.get("from")) * 1000, Number(params.get("to")) * 1000] : null;
let windowMs = Number(params.get("last")) * 1000 || SPANS[1][1], previousRanges = [], latestRequest = 0, plots = new Map(), drawnKey = "", suggestions = new Map(), none = false;

/** Merge buckets into longer ones. Sums and counts are merged, not means, so that the weights stay correct. */
function mergeBuckets({ at, count, sum, min, max }, step) {
  const all = { at: [], count: [], sum: [], min: [], max: [] };
  at.forEach((t, i) => {
    const here = Math.floor(t / step) * step, n = all.at.length - 1;
    if (all.at[n] !== here) { all.at.push(here); all.count.push(count[i]); all.sum.push(sum[i]); all.min.push(min[i]); all.max.push(max[i]); return; }
    all.count[n] += count[i]; all.sum[n] += sum[i]; all.min[n] = Math.min(all.min[n], min[i]); all.max[n] = Math.max(all.max[n], max[i]);
  });
  return all;
}
function zoomTo(a, b) {
  previousRanges.push([fixedRange, windowMs]);
  const middle = (a + b) / 2, half = Math.max(b - a, ZOOM_MIN_MS) / 2;
  fixedRange = [Math.max(0, middle - half), middle + half];
  draw();
}
function updateUrl() {
  const result = new URLSearchParams();
  for (const line of lines) { result.append("d", line.device); result.append("r", line.name); }
  if (fixedRange) { result.set("from", Math.round(fixedRange[0] / 1000)); result.set("to", Math.round(fixedRange[1] / 1000)); } else result.set("last", windowMs / 1000);
  history.replaceState(null, "", location.pathname + "?" + result);
}
async function draw() {
  const thisRequest = ++latestRequest, [from, to] = fixedRange || [now() - windowMs, now()], points = Math.max(100, Math.min(800, $("#plots").clientWidth));
  updateUrl();
  fill("#range", SPANS.map(([name, ms]) => h("button", { type: "button", "aria-pressed": String(!fixedRange && ms === windowMs), onclick: () => { previousRanges.push([fixedRange, windowMs]); fixedRange = null; windowMs = ms; draw(); } }, name)));
  const text = to - from > 2 * 86400e3 ? day : dayAndTime;
  fill("#span", `${text.format(from)} to ${fixedRange ? text.format(to) : "now"}, ${zone}`);
  $("#out").disabled = !previousRanges.length;
  let responses;
  try {
    const devices = [...new Set(lines.map((line) => line.device))];
    responses = new Map(await Promise.all(devices.map(async (device) => [device, await data("series", [["device", device], ["from", from / 1000], ["to", to / 1000], ["points", points], ...lines.filter((line) => line.device === device).map((line) => ["name", line.name])])])));
  } catch (error) { if (thisRequest === latestRequest) { drawnKey = ""; fill("#plots", errorNotice(error, draw)); } return; }
  if (thisRequest !== latestRequest) return;

  const step = Math.max(1, ...[...responses.values()].map((item) => item.step)), empty = { at: [], count: [], sum: [], min: [], max: [] };
  const grid = [...responses.values()][0] && { ...[...responses.values()][0], step };
  lines.forEach((line, i) => {
    const result = responses.get(line.device).readings.find((item) => item.name === line.name) || empty;
    line.steps = mergeBuckets(result, step); line.line = { ...fillGrid(grid, line.steps), color: shade(i), dash: dashed(i) };
  });
  const groups = [...new Set(lines.map((line) => line.name))], key = JSON.stringify(lines.map((line) => [line.device, line.name]));
  const linesNamed = (name) => lines.filter((line) => line.name === name).map((line) => line.line);
  if (drawnKey === key && plots.size === groups.length) for (const name of groups) plots.get(name).renew(linesNamed(name), from, to);
  else {
    drawnKey = key; plots = new Map();
    fill("#plots", groups.map((name, row) => {
      const units = [...new Set(lines.filter((line) => line.name === name).flatMap((line) => Object.entries(responses.get(line.device).units || {}).filter(([reading]) => reading === name).map(([, unit]) => unit)))];
      const where = h("div.plot", { role: "img", "aria-label": `${name} over time; values are in the table below` });
      requestAnimationFrame(() => { if (where.isConnected) plots.set(name, plot(where, { lines: linesNamed(name), from, to, height: groups.length > 1 ? 200 : 400, onzoom: zoomTo, oncursor: row ? null : cursor })); });
      return h("section", {}, h("h3", {}, safeText(name), units.length > 0 && h("span.soft", {}, " ", safeText(units.join(", ")))), where);
    }));
  }
  fill("#note", lines.length ? `Each point is ${stepText(step)}: the line is the mean, the band goes from lowest to highest. Drag to zoom in, and press Escape to go back.` : "");
  const all = (line, key, merge) => (line.steps[key].length ? line.steps[key].reduce(merge) : null), add = (a, b) => a + b;
  fill("#lines", table("Lines", [
    { head: "Reading", slot: "a", cell: (line) => h("span.line", {}, swatch(lines.indexOf(line)), h("span", {}, deviceLink(line.device), " ", h("span.soft", {}, safeText(line.name)))) },
    { head: "At the cursor", num: true, cell: () => h("span.at", {}) },
    { head: "Mean", num: true, slot: "c", cell: (line) => [phone("mean "), formatValue(line.steps.at.length ? all(line, "sum", add) / all(line, "count", add) : null)] },
    { head: "Lowest", num: true, cell: (line) => formatValue(all(line, "min", (a, b) => Math.min(a, b))) }, { head: "Highest", num: true, cell: (line) => formatValue(all(line, "max", (a, b) => Math.max(a, b))) },
    { head: "Values", num: true, slot: "d", cell: (line) => [num(all(line, "count", add) || 0), phone(" values")] },
    { name: "Remove", num: true, slot: "b", cell: (line) => h("button.plain", { type: "button", "aria-label": `Remove ${line.device} ${line.name}`, onclick: () => { lines = lines.filter((item) => item !== line); draw(); } }, "Remove") }],
  lines, none ? ["No device has sent anything yet. ", h("a", { href: "./" }, "Show the first steps")] : "No line yet. Add a reading below."));
}
function cursor(i) {
  for (const [n, el] of document.querySelectorAll(".at").entries()) el.textContent = i == null || !lines[n] ? "" : formatValue(lines[n].line.mean[i]);
}

$("#out").addEventListener("click", () => { [fixedRange, windowMs] = previousRanges.pop(); draw(); });
document.addEventListener("keydown", (event) => { if (event.key === "Escape" && previousRanges.length && !document.querySelector("dialog[open]")) $("#out").click(); });
$("#link").addEventListener("click", () => { navigator.clipboard?.writeText(location.href); showToast("Link copied"); });
const reportSuggestions = (error) => reportFailure("The list of readings could not be loaded.", error);
async function suggestReadings(text) {
  const { devices } = await data("devices", { q: text.replace(":", " "), rows: 12 });
  reportSuggestions(null);
  for (const item of devices) for (const name of item.readings) suggestions.set(`${item.device}: ${name}`, { device: item.device, name });
  fill("#offered", devices.flatMap((item) => item.readings.map((name) => h("option", { value: `${item.device}: ${name}` }))));
  return devices;
}
$("#add").r.addEventListener("input", (event) => { if (!suggestions.has(event.target.value)) suggestReadings(event.target.value).catch(reportSuggestions); });
$("#add").addEventListener("submit", (event) => {
  event.preventDefault();
  const line = suggestions.get(event.target.r.value.trim());
  if (!line) return showToast("No reading has that name. Pick one from the list.");
  if (lines.length === LINES_MAX) return showToast("A chart can have at most twelve lines. Remove one first.");
  if (!lines.some((item) => item.device === line.device && item.name === line.name)) lines.push({ ...line });
  event.target.reset(); draw();
});
/** Draw the page. If the URL selects nothing, show the first two readings of a device, preferably one that is not silent. */
async function start() {
  try {
    const devices = await suggestReadings("");
    none = !devices.length;
    $("#add").hidden = none;
    const item = devices.find((candidate) => candidate.readings.length && !candidate.silent) || devices.find((candidate) => candidate.readings.length);
    if (!lines.length && item) lines = item.readings.slice(0, 2).map((name) => ({ device: item.device, name }));
  } catch (error) {
    if (!lines.length) { fill("#plots", errorNotice(error, start)); return; }
    reportSuggestions(error); // The lines in the URL can be drawn without the list.
  }
  await draw();
}
start().then(() => repeatWhileLive(() => Math.max(REFRESH_MS, windowMs / 1000), () => (fixedRange || !lines.length ? null : draw())));
