"use strict";
// The alarms page: open, acknowledged and ended alarms, who was notified, and the rules.
const REFRESH_MS = 4e3;
const TABS = {
  open: ["Open", (alarm) => alarm.state === "raised" && !alarm.confirmed_by, "No alarm needs to be acknowledged."],
  confirmed: ["Acknowledged", (alarm) => alarm.state === "raised" && alarm.confirmed_by, "None."],
  ended: ["Ended", (alarm) => alarm.state !== "raised", "None in the last 30 days."],
};
const requestedTab = new URLSearchParams(location.search).get("which");
let tab = Object.hasOwn(TABS, requestedTab) ? requestedTab : "open";

const equivalentCommand = (verb, alarm) => `edgewater alarms ${verb === "confirm" ? "ack" : verb} ${alarm.alarm}${dirOption()}`;
const actionButton = (alarm, verb, name, done) => h("button.plain", { type: "button", "aria-label": `${name} alarm ${alarm.alarm}`,
  onclick: () => submit(verb, { alarm: alarm.alarm }).then(() => { showToast(done, equivalentCommand(verb, alarm)); draw(); }, (error) => showToast(error.message)) }, name);
const closeButton = (alarm) => actionButton(alarm, "close", "Close", "Closed until its condition returns");
function alarmLink(alarm) {
  const href = alarm.device ? deviceUrl(alarm.device) : alarm.site ? "devices.html?q=" + encodeURIComponent(alarm.site) : "./";
  return h("span.line", {}, alarm.state === "raised" && mark(alarm.severity === "critical" ? "bad" : "warn"), h("a", { href }, safeText(alarm.text)));
}
async function draw() {
  let response, role;
  try { [response, { role }] = await Promise.all([data("alarms"), me]); } catch (error) { fill("#list", errorNotice(error, draw)); return; }
  const alarmsIn = (key) => response.alarms.filter(TABS[key][1]), open = alarmsIn("open").length;
  fill("#title", !response.judged ? "The alarms service is not running" : open ? count(open, "open alarm") : alarmsIn("confirmed").length ? "All alarms are acknowledged" : "No alarm is open");
  $("#failing").hidden = !response.judged || !response.failing_receivers.length;
  fill("#failing", h("div.notice.bad", {}, h("p", {}, "Messages do not reach these receivers, and are being retried:"), response.failing_receivers.map((text) => h("p", {}, safeText(text)))));
  $("#which").hidden = $("#list").hidden = !response.judged && !response.alarms.length;
  fill("#which", Object.entries(TABS).map(([key, [name]]) => h("button", { type: "button", "aria-pressed": String(key === tab), onclick: () => { tab = key; history.replaceState(null, "", "?which=" + key); draw(); } }, `${name} ${num(alarmsIn(key).length)}`)));
  fill("#list", table("Alarms", [
    { head: "No.", tight: true, cell: (alarm) => String(alarm.alarm) }, { head: "Alarm", slot: "a", cell: alarmLink }, { head: "Site", cell: (alarm) => safeText(alarm.site) },
    { head: "Since", tight: true, slot: "b", cell: (alarm) => when(Date.parse(alarm.since)) },
    { head: "Notified", slot: "c", cell: (alarm) => h("span.soft", {}, phone("notified "), safeText(alarm.told || "nobody"), Date.parse(alarm.muted_until) > now() && ", muted") },
    { open: { name: "Actions", num: true, slot: "d", cell: (alarm) => role === "change" && h("span.bar", {}, actionButton(alarm, "confirm", "Acknowledge", "Acknowledged"), actionButton(alarm, "mute", "Mute", "Muted for 8 hours"), closeButton(alarm)) },
      confirmed: { head: "Acknowledged by", slot: "d", cell: (alarm) => h("span.bar", {}, h("span", {}, safeText(alarm.confirmed_by), alarm.note && [": ", safeText(alarm.note)]), role === "change" && closeButton(alarm)) },
      ended: { head: "Duration", slot: "d", cell: (alarm) => (alarm.state === "ended" ? span(Date.parse(alarm.until) - Date.parse(alarm.since)) : "retracted") } }[tab],
  ], alarmsIn(tab), TABS[tab][2]), response.more && h("p.soft", {}, `Showing the first ${num(response.alarms.length)}. The table edgewater_alarms has all of them.`),
  role !== "change" && tab === "open" && open > 0 && command(equivalentCommand("confirm", alarmsIn("open")[0])));
  fill("#rules", response.judged
    ? [table("Rules", [{ head: "Rule", slot: "a", cell: (rule) => safeText(rule[0]) }, { head: "Condition", slot: "c", cell: (rule) => safeText(rule[1]) }, { head: "Notifies", slot: "b", cell: (rule) => safeText(rule[2] || "nobody") }], response.rules, "None."),
      h("p.soft", {}, "Rules are defined in the settings file. To backtest a change:"), command("edgewater alarms test --since yesterday" + dirOption())]
    : [h("p", {}, "Add a rule to edgewater.toml, and start Edgewater with that file:"), h("pre", {}, '[[alarms]]\nname = "silent"\nsilent = "1m"\nto = []'), command("edgewater up --config edgewater.toml" + dirOption())]);
}
draw().then(() => repeatWhileLive(() => REFRESH_MS, draw));
