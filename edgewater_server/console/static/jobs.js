"use strict";
// The jobs page: running jobs, failing steps, the plan and lag of each table, and dead letters with the command that replays them.
const REFRESH_MS = 10e3;
const groupElements = new Map(); // The elements of the groups are reused, so that they stay open or closed when their text is updated.

function deadLetterGroup(summary) {
  const key = JSON.stringify([summary.reason, summary.job]);
  if (!groupElements.has(key)) {
    const caption = h("span.soft"), inside = h("div.inside", {}, h("p.soft", {}, "Loading"));
    const group = { words: caption, newest: summary.newest, item: h("li", {}, h("details", { ontoggle: () => show(group, inside) }, h("summary", {}, h("span", {}, safeText(summary.reason || "no reason")), caption), inside)) };
    groupElements.set(key, group);
  }
  const group = groupElements.get(key);
  group.newest = summary.newest;
  fill(group.words, count(summary.count, "dead letter"), summary.job ? [", job ", safeText(summary.job)] : "", summary.devices.length === 1 ? [", device ", safeText(summary.devices[0])] : summary.devices.length ? `, ${summary.devices.length} devices` : "", ", last ", summary.last ? when(summary.last * 1000) : "unknown");
  return group.item;
}
async function show(group, inside) {
  if (inside.dataset.shown) return;
  inside.dataset.shown = "yes";
  const id = group.newest, text = await data("letter", { id }).then((response) => h("pre", {}, safeLines(response.text)), (error) => { delete inside.dataset.shown; return errorNotice(error, () => show(group, inside)); });
  fill(inside, h("p.soft", {}, "The newest one, as it was received:"), text, h("p.soft", {}, "Fix the cause, then replay it. This command shows what would be written:"), command(`edgewater dead-letters replay ${shell(id)}${dirOption()} --dry-run`));
}
const KINDS = { view: "view", batch: "step", keyed: "key= step", stored: "stored", final: "final" };
const problemKind = (item) => (item.problem.startsWith("paused") ? "paused" : "failing");
function describeLag(item) {
  if (item.problem) return h("span.bad", {}, problemKind(item));
  if (item.waiting_for.length) return ["waiting for ", safeText(item.waiting_for.join(", "))];
  if (!item.is_behind) return item.lag_s == null ? "" : "up to date";
  return item.lag_s == null ? "first refresh pending" : `refreshed ${span(item.lag_s * 1000)} ago`;
}
const tableNotice = (item, level, words, text) => h("div.notice." + level, {}, h("h2", {}, "Table ", safeText(item.table), " of job ", safeText(item.job), words), h("pre", {}, safeLines(text)));
function drawTables(tables) {
  const notices = [...tables.filter((item) => item.problem).map((item) => tableNotice(item, "bad", " is " + problemKind(item), item.problem)),
    ...tables.filter((item) => item.warnings.length).map((item) => tableNotice(item, "warn", " has a warning", item.warnings.join("\n"))),
    ...tables.filter((item) => item.notes.length).map((item) => tableNotice(item, "soft", " has a note", item.notes.join("\n")))];
  fill("#problems", notices);
  $("#problems").hidden = !notices.length;
  fill("#tables", h("h2", {}, "Tables"), table("Tables", [
    { head: "Table", slot: "a", cell: (item) => safeText(item.table) }, { head: "Job", cell: (item) => safeText(item.job) },
    { head: "Kind", cell: (item) => KINDS[item.kind] }, { head: "Refresh", slot: "c", cell: (item) => safeText(item.refresh) },
    { head: "Queries see", cell: (item) => safeText(item.queries_see) }, { head: "Lag", slot: "b", cell: describeLag }], tables, "No job defines a table."));
}
async function draw() {
  let response;
  try { response = await data("jobs"); } catch (error) { fill("#jobs", errorNotice(error, draw)); return; }
  const { jobs, tables, letters } = response, failing = jobs.filter((job) => job.failing.length);
  const troubled = new Set([...failing, ...tables.filter((item) => item.problem)].map((item) => item.job));
  fill("#title", troubled.size ? count(troubled.size, "job is failing", "jobs are failing") : "Jobs");
  fill("#jobs", failing.flatMap((job) => job.failing.map((step) => h("div.notice.bad", {}, h("h2", {}, "Step ", safeText(step.step), " of job ", safeText(job.job), " is failing"),
    h("p.soft", {}, `${count(step.batches, "dead letter")}, last at `, step.at ? when(step.at * 1000) : "", ". Fix and save the job's file to reload it."), h("pre", {}, safeLines(step.last_error))))),
  table("Jobs", [
    { head: "Job", slot: "a", cell: (job) => safeText(job.job) }, { head: "Service", cell: (job) => safeText(job.name) },
    { head: "Status", slot: "c", cell: (job) => h("span" + (job.state === "running" && !job.detail ? "" : ".bad"), {}, job.state, job.detail ? [", ", safeText(job.detail)] : "") },
    { head: "Rows/s", num: true, slot: "b", cell: (job) => [num(job.rows_per_s, job.rows_per_s && job.rows_per_s < 10 ? 1 : 0), phone(" rows/s")] },
    { head: "Lag", num: true, slot: "d", cell: (job) => (job.lag_records > 100 ? num(job.lag_records) + " batches" : "") },
    { head: "State", slot: "d", cell: (job) => (job.keys ? count(job.keys, "key") : job.queries ? count(job.queries, "query", "queries") : "") }], jobs, "No job is running."),
  h("details", {}, h("summary", {}, "Write a job"), h("p.soft", {}, "A job derives tables from rows as they arrive. This command creates a commented template:"), command("edgewater jobs new energy")));
  drawTables(tables);
  fill("#letters", letters.count ? h("ul.letters", {}, letters.groups.map(deadLetterGroup)) : h("p", {}, "None. All received data was written."),
    letters.count > letters.shown ? h("p.soft", {}, `Showing the newest ${num(letters.shown)} of ${num(letters.count)}.`) : "");
}
draw().then(() => repeatWhileLive(() => REFRESH_MS, draw));
