"use strict";
// What is open, who was told, and who has it.
const AGAIN_MS = 4e3;
const WHICH = {
  open: ["Open", (one) => one.state === "raised" && !one.confirmed_by, "Nothing waits for somebody."],
  confirmed: ["Confirmed", (one) => one.state === "raised" && one.confirmed_by, "None."],
  ended: ["Ended", (one) => one.state !== "raised", "None in the last 30 days."],
};
const asked = new URLSearchParams(location.search).get("which");
let which = Object.hasOwn(WHICH, asked) ? asked : "open";

const same = (verb, one) => `edgewater alarms ${verb} ${one.alarm}${inDirectory()}`;
const act = (one, verb, name, done) => h("button.plain", { type: "button", "aria-label": `${name} alarm ${one.alarm}`,
  onclick: () => submit(verb, { alarm: one.alarm }).then(() => { tell(done, same(verb, one)); draw(); }, (error) => tell(error.message)) }, name);
function what(one) {
  const href = one.device ? deviceAt(one.device) : one.site ? "devices.html?q=" + encodeURIComponent(one.site) : "./";
  return h("span.line", {}, one.state === "raised" && mark(one.severity === "critical" ? "bad" : "warn"), h("a", { href }, said(one.text)));
}
async function draw() {
  let found, role;
  try { [found, { role }] = await Promise.all([data("alarms"), me]); } catch (error) { fill("#list", wrong(error)); return; }
  const of = (key) => found.alarms.filter(WHICH[key][1]), open = of("open").length;
  fill("#title", !found.judged ? "Nothing watches for alarms" : open ? count(open, "open alarm") : of("confirmed").length ? "All alarms are confirmed" : "No alarm is open");
  $("#which").hidden = $("#list").hidden = !found.judged && !found.alarms.length;
  fill("#which", Object.entries(WHICH).map(([key, [name]]) => h("button", { type: "button", "aria-pressed": String(key === which), onclick: () => { which = key; history.replaceState(null, "", "?which=" + key); draw(); } }, `${name} ${num(of(key).length)}`)));
  fill("#list", table("Alarms", [
    { head: "No.", tight: true, cell: (one) => String(one.alarm) }, { head: "What", slot: "a", cell: what }, { head: "Site", cell: (one) => said(one.site) },
    { head: "Since", tight: true, slot: "b", cell: (one) => when(Date.parse(one.since)) },
    { head: "Told", slot: "c", cell: (one) => h("span.soft", {}, phone("told "), said(one.told || "nobody"), Date.parse(one.muted_until) > now() && ", muted") },
    { open: { name: "Actions", num: true, slot: "d", cell: (one) => role === "change" && h("span.bar", {}, act(one, "confirm", "Confirm", "Confirmed"), act(one, "mute", "Mute", "Muted for 8 hours")) },
      confirmed: { head: "Who has it", slot: "d", cell: (one) => [said(one.confirmed_by), one.note && [": ", said(one.note)]] },
      ended: { head: "Lasted", slot: "d", cell: (one) => (one.state === "ended" ? span(Date.parse(one.until) - Date.parse(one.since)) : "taken back") } }[which],
  ], of(which), WHICH[which][2]), found.more && h("p.soft", {}, `The first ${num(found.alarms.length)}; the table edgewater_alarms has all.`),
  role !== "change" && which === "open" && open > 0 && command(same("confirm", of("open")[0])));
  fill("#rules", found.judged
    ? [table("Rules", [{ head: "Rule", slot: "a", cell: (rule) => said(rule[0]) }, { head: "When", slot: "c", cell: (rule) => said(rule[1]) }, { head: "Tells", slot: "b", cell: (rule) => said(rule[2] || "nobody") }], found.rules, "None."),
      h("p.soft", {}, "Rules live in a file. This shows what a changed one would have sent:"), command("edgewater alarms test --since yesterday" + inDirectory())]
    : [h("p", {}, "Write one into edgewater.toml, and start with it:"), h("pre", {}, '[[alarms]]\nname = "silent"\nsilent = "1m"\nto = []'), command("edgewater up --config edgewater.toml" + inDirectory())]);
}
draw().then(() => again(() => AGAIN_MS, draw));
