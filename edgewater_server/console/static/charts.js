"use strict";
// Any readings over any time, a plot for each name of a reading. The address of the page is the chart.
const asked = new URLSearchParams(location.search), AGAIN_MS = 10e3, LEAST_MS = 10 * 60e3, LINES_MAX = 12;
const SPANS = [["1 h", 3600e3], ["1 day", 86400e3], ["1 week", 7 * 86400e3], ["1 month", 30 * 86400e3], ["1 year", 365 * 86400e3]];
const names = asked.getAll("r");
let lines = asked.getAll("d").slice(0, LINES_MAX).map((device, i) => ({ device, name: names[i] || "" }));
// Either what was chosen, or so long until now, which goes on.
let chosen = Number(asked.get("to")) > Number(asked.get("from")) ? [Number(asked.get("from")) * 1000, Number(asked.get("to")) * 1000] : null;
let long = Number(asked.get("last")) * 1000 || SPANS[1][1], back = [], turn = 0, plots = new Map(), drawn = "", offers = new Map(), none = false;

/** Steps that were merged again: from sums and counts, so that nothing is weighed wrongly. */
function merged({ at, count, sum, min, max }, step) {
  const all = { at: [], count: [], sum: [], min: [], max: [] };
  at.forEach((t, i) => {
    const here = Math.floor(t / step) * step, n = all.at.length - 1;
    if (all.at[n] !== here) { all.at.push(here); all.count.push(count[i]); all.sum.push(sum[i]); all.min.push(min[i]); all.max.push(max[i]); return; }
    all.count[n] += count[i]; all.sum[n] += sum[i]; all.min[n] = Math.min(all.min[n], min[i]); all.max[n] = Math.max(all.max[n], max[i]);
  });
  return all;
}
function go(a, b) {
  back.push([chosen, long]);
  const middle = (a + b) / 2, half = Math.max(b - a, LEAST_MS) / 2;
  chosen = [Math.max(0, middle - half), middle + half];
  draw();
}
function address() {
  const found = new URLSearchParams();
  for (const line of lines) { found.append("d", line.device); found.append("r", line.name); }
  if (chosen) { found.set("from", Math.round(chosen[0] / 1000)); found.set("to", Math.round(chosen[1] / 1000)); } else found.set("last", long / 1000);
  history.replaceState(null, "", location.pathname + "?" + found);
}
async function draw() {
  const mine = ++turn, [from, to] = chosen || [now() - long, now()], points = Math.max(100, Math.min(800, $("#plots").clientWidth));
  address();
  fill("#range", SPANS.map(([name, ms]) => h("button", { type: "button", "aria-pressed": String(!chosen && ms === long), onclick: () => { back.push([chosen, long]); chosen = null; long = ms; draw(); } }, name)));
  const text = to - from > 2 * 86400e3 ? day : dayAndTime;
  fill("#span", `${text.format(from)} to ${chosen ? text.format(to) : "now"}, ${zone}`);
  $("#out").disabled = !back.length;
  let answers;
  try {
    const devices = [...new Set(lines.map((line) => line.device))];
    answers = new Map(await Promise.all(devices.map(async (device) => [device, await data("series", [["device", device], ["from", from / 1000], ["to", to / 1000], ["points", points], ...lines.filter((line) => line.device === device).map((line) => ["name", line.name])])])));
  } catch (error) { if (mine === turn) { drawn = ""; fill("#plots", wrong(error)); } return; }
  if (mine !== turn) return;

  const step = Math.max(1, ...[...answers.values()].map((one) => one.step)), empty = { at: [], count: [], sum: [], min: [], max: [] };
  const grid = [...answers.values()][0] && { ...[...answers.values()][0], step };
  lines.forEach((line, i) => {
    const found = answers.get(line.device).readings.find((one) => one.name === line.name) || empty;
    line.steps = merged(found, step); line.line = { ...gridded(grid, line.steps), color: shade(i), dash: dashed(i) };
  });
  const groups = [...new Set(lines.map((line) => line.name))], key = JSON.stringify(lines.map((line) => [line.device, line.name]));
  const of = (name) => lines.filter((line) => line.name === name).map((line) => line.line);
  if (drawn === key && plots.size === groups.length) for (const name of groups) plots.get(name).renew(of(name), from, to);
  else {
    drawn = key; plots = new Map();
    fill("#plots", groups.map((name, row) => {
      const units = [...new Set(lines.filter((line) => line.name === name).flatMap((line) => Object.entries(answers.get(line.device).units || {}).filter(([reading]) => reading === name).map(([, unit]) => unit)))];
      const where = h("div.plot", { role: "img", "aria-label": `${name} over time; figures in the table below` });
      requestAnimationFrame(() => { if (where.isConnected) plots.set(name, plot(where, { lines: of(name), from, to, height: groups.length > 1 ? 200 : 400, onzoom: go, oncursor: row ? null : cursor })); });
      return h("section", {}, h("h3", {}, said(name), units.length > 0 && h("span.soft", {}, " ", said(units.join(", ")))), where);
    }));
  }
  fill("#note", lines.length ? `Each point is ${stepText(step)}: the line is the mean, the band goes from lowest to highest. Drag to see less time, Escape goes back.` : "");
  const all = (line, key, merge) => (line.steps[key].length ? line.steps[key].reduce(merge) : null), add = (a, b) => a + b;
  fill("#lines", table("Lines", [
    { head: "Reading", slot: "a", cell: (line) => h("span.line", {}, swatch(lines.indexOf(line)), h("span", {}, deviceLink(line.device), " ", h("span.soft", {}, said(line.name)))) },
    { head: "At the cursor", num: true, cell: () => h("span.at", {}) },
    { head: "Mean", num: true, slot: "c", cell: (line) => [phone("mean "), figure(line.steps.at.length ? all(line, "sum", add) / all(line, "count", add) : null)] },
    { head: "Lowest", num: true, cell: (line) => figure(all(line, "min", (a, b) => Math.min(a, b))) }, { head: "Highest", num: true, cell: (line) => figure(all(line, "max", (a, b) => Math.max(a, b))) },
    { head: "Values", num: true, slot: "d", cell: (line) => [num(all(line, "count", add) || 0), phone(" values")] },
    { name: "Remove", num: true, slot: "b", cell: (line) => h("button.plain", { type: "button", "aria-label": `Remove ${line.device} ${line.name}`, onclick: () => { lines = lines.filter((one) => one !== line); draw(); } }, "Remove") }],
  lines, none ? ["No device has sent anything yet. ", h("a", { href: "./" }, "Show the first steps")] : "No line yet. Add a reading below."));
}
function cursor(i) {
  for (const [n, el] of document.querySelectorAll(".at").entries()) el.textContent = i == null || !lines[n] ? "" : figure(lines[n].line.mean[i]);
}

$("#out").addEventListener("click", () => { [chosen, long] = back.pop(); draw(); });
document.addEventListener("keydown", (event) => { if (event.key === "Escape" && back.length && !document.querySelector("dialog[open]")) $("#out").click(); });
$("#link").addEventListener("click", () => { navigator.clipboard?.writeText(location.href); tell("Link copied"); });
async function offer(text) {
  const { devices } = await data("devices", { q: text.replace(":", " "), rows: 12 });
  for (const one of devices) for (const name of one.readings) offers.set(`${one.device}: ${name}`, { device: one.device, name });
  fill("#offered", devices.flatMap((one) => one.readings.map((name) => h("option", { value: `${one.device}: ${name}` }))));
  return devices;
}
$("#add").r.addEventListener("input", (event) => { if (!offers.has(event.target.value)) offer(event.target.value).catch(() => {}); });
$("#add").addEventListener("submit", (event) => {
  event.preventDefault();
  const line = offers.get(event.target.r.value.trim());
  if (!line) return tell("No reading is called that. Pick one from the list.");
  if (lines.length === LINES_MAX) return tell("Twelve lines are the most that can be told apart. Remove one first.");
  if (!lines.some((one) => one.device === line.device && one.name === line.name)) lines.push({ ...line });
  event.target.reset(); draw();
});
// Without an address: the first reading of somebody who sends.
offer("").then((devices) => {
  none = !devices.length;
  $("#add").hidden = none;
  const one = devices.find((each) => each.readings.length && !each.silent) || devices.find((each) => each.readings.length);
  if (!asked.has("d") && one) lines = one.readings.slice(0, 2).map((name) => ({ device: one.device, name }));
}, () => {}).then(draw).then(() => again(() => Math.max(AGAIN_MS, long / 1000), () => (chosen ? null : draw())));
