"use strict";
// What computes on rows, what failed and why, and what was put aside; with the command that replays it.
const AGAIN_MS = 10e3;
const made = new Map(); // groups that are there stay, open or not, and get newer words

function letter(one) {
  const key = JSON.stringify([one.reason, one.job]);
  if (!made.has(key)) {
    const words = h("span.soft"), inside = h("div.inside", {}, h("p.soft", {}, "Asking"));
    const group = { words, newest: one.newest, item: h("li", {}, h("details", { ontoggle: () => show(group, inside) }, h("summary", {}, h("span", {}, said(one.reason || "no reason")), words), inside)) };
    made.set(key, group);
  }
  const group = made.get(key);
  group.newest = one.newest;
  fill(group.words, count(one.count, "letter"), one.job ? [", job ", said(one.job)] : "", one.devices.length === 1 ? [", device ", said(one.devices[0])] : one.devices.length ? `, ${one.devices.length} devices` : "", ", last ", one.last ? when(one.last * 1000) : "not known");
  return group.item;
}
async function show(group, inside) {
  if (inside.dataset.shown) return;
  inside.dataset.shown = "yes";
  const id = group.newest, text = await data("letter", { id }).then((found) => h("pre", {}, saidLines(found.text)), wrong);
  fill(inside, h("p.soft", {}, "The newest of them, as it came:"), text, h("p.soft", {}, "When its reason is fixed, replay it. This says what would be written:"), command(`edgewater dead-letters replay ${shell(id)}${inDirectory()} --dry-run`));
}
async function draw() {
  let found;
  try { found = await data("jobs"); } catch (error) { fill("#jobs", wrong(error)); return; }
  const { jobs, letters } = found, failing = jobs.filter((job) => job.failing.length);
  fill("#title", failing.length ? count(failing.length, "job fails", "jobs fail") : "Jobs");
  fill("#jobs", failing.flatMap((job) => job.failing.map((step) => h("div.notice.bad", {}, h("h2", {}, "Step ", said(step.step), " of job ", said(job.job), " fails"),
    h("p.soft", {}, `${count(step.batches, "batch", "batches")} put aside, the last `, step.at ? when(step.at * 1000) : "", ". Save the file mended, and it is loaded again."), h("pre", {}, saidLines(step.last_error))))),
  table("Jobs", [
    { head: "Job", slot: "a", cell: (job) => said(job.job) }, { head: "Part", cell: (job) => said(job.name) },
    { head: "State", slot: "c", cell: (job) => h("span" + (job.state === "running" && !job.detail ? "" : ".bad"), {}, job.state, job.detail ? [", ", said(job.detail)] : "") },
    { head: "Rows/s", num: true, slot: "b", cell: (job) => [num(job.rows_per_s, job.rows_per_s && job.rows_per_s < 10 ? 1 : 0), phone(" rows/s")] },
    { head: "Behind", num: true, slot: "d", cell: (job) => (job.lag_records > 100 ? num(job.lag_records) + " batches" : "") },
    { head: "Remembers", slot: "d", cell: (job) => (job.keys ? count(job.keys, "key") : job.queries ? count(job.queries, "query", "queries") : "") }], jobs, "No job runs now."),
  h("details", {}, h("summary", {}, "Write a job"), h("p.soft", {}, "A job makes tables of rows as they land. This writes a commented one:"), command("edgewater jobs new energy")));
  fill("#letters", letters.count ? h("ul.letters", {}, letters.groups.map(letter)) : h("p", {}, "None. Everything that came could be written."),
    letters.count > letters.shown ? h("p.soft", {}, `The newest ${num(letters.shown)} of ${num(letters.count)}.`) : "");
}
draw().then(() => again(() => AGAIN_MS, draw));
