"use strict";
// The deployments page: the rollout, devices and history of each deployment, with buttons to pause, resume and roll back.
const REFRESH_MS = 2e3;
const cards = new Map(); // The elements of a deployment are reused, so that its details stay open or closed.
let latestRequest = 0;

const needsAttention = (item) => ["paused", "rolled back"].includes(item.rollout.state) || Object.keys(item.states).some((state) => item.states[state] && ["bad", "warn"].includes(describeState(state)[1]));
const deploymentsCommand = (verb, name) => `edgewater deployments ${verb} ${shell(name)}${dirOption()}`;
const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Replace an element's children only if `state` has changed, so that selected text stays selected. */
function fillIfChanged(el, state, build) {
  const key = JSON.stringify([state, Math.floor(now() / 60e3)]);
  if (el.dataset.key !== key) { el.dataset.key = key; fill(el, build()); }
}
function showFailure(el, error, ...more) {
  el.hidden = !error;
  fillIfChanged(el, error?.message, () => error && h("div.notice.bad", {}, h("p", {}, safeText(sentence(error.message))), more));
}
async function change(action, item, done) {
  const { failed } = cards.get(item.name);
  try {
    await submit(action, { deployment: item.name, revision: item.rollout.revision });
    showFailure(failed, null);
    showToast(done, deploymentsCommand(action, item.name));
  } catch (error) {
    showFailure(failed, error, h("p.soft", {}, "The same on the command line:"), command(deploymentsCommand(action, item.name)));
  }
  await draw();
}
function confirmRollback(item) {
  const dialog = $("#confirm"), { revision, state } = item.rollout;
  const effect = item.revision == null ? "There is no earlier revision, so the deployment is removed from its devices."
    : state === "complete" ? "All devices return to the previous code and configuration at once, without a trial."
      : `The rollout ends, and the devices that it has reached return to revision ${item.revision}.`;
  fill(dialog, h("h2", { id: "question" }, `Roll back revision ${revision} of `, safeText(item.name), "?"), h("p", {}, effect, " Rows that were sent are kept."),
    h("div.bar", {}, h("button.end", { type: "button", autofocus: true, onclick: () => dialog.close() }, "Cancel"),
      h("button.main", { type: "button", onclick: () => { dialog.close(); change("rollback", item, "Rolling back"); } }, "Roll back")));
  dialog.showModal();
}
function buttons(item) {
  const button = (name, onclick) => h("button", { type: "button", "aria-label": `${name} ${item.name}`, onclick }, name), { revision, state } = item.rollout;
  const canRollBack = state === "complete" ? revision > 1 : state !== "rolled back";
  return h("span.bar.end", {}, state === "running" && button("Pause", () => change("pause", item, "Paused")), state === "paused" && button("Resume", () => change("resume", item, "Resumed")),
    canRollBack && button("Roll back", () => confirmRollback(item)));
}
function describeRollout({ revision, state, stages, stage_count: stageCount, rolled_back_to: previous }) {
  const stage = stages.length ? ` stage ${stages.length} of ${Math.max(stageCount, stages.length)}` : "";
  if (state === "running") return `Rolling out revision ${revision}${stage && "," + stage}`;
  if (state === "paused") return `Revision ${revision} is paused${stage && " in" + stage}`;
  return state === "rolled back" ? `Revision ${revision} was rolled back${previous ? " to revision " + previous : ""}` : `Revision ${revision} is ${state}`;
}
function describeTargets(targets) {
  const names = (removed) => targets.filter((target) => (target.release == null) === removed).map((target) => target.to).join("; ");
  return names(false) ? ["to ", safeText(names(false)), names(true) && [", removed from ", safeText(names(true))]] : null;
}
function statesBar(states) {
  const present = [...new Set([...DEVICE_STATES.keys(), ...Object.keys(states)])].filter((state) => states[state] > 0);
  if (!present.length) return h("p.soft", {}, "No device has it.");
  const segment = (state) => { const el = h("span." + describeState(state)[1]); el.style.flexGrow = states[state]; return el; };
  return [h("div.states", { "aria-hidden": "true" }, present.map(segment)),
    h("ul.bar.keys", { "aria-label": "Devices by state" }, present.map((state) => h("li", {}, mark(describeState(state)[1]), `${num(states[state])} ${describeState(state)[0]}`)))];
}
function stagesTable({ stages, state }) {
  const duration = (stage) => span(Math.round(Math.max(0, (stage.ended_at ?? now() / 1000) - stage.started_at)) * 1000);
  return table("Stages", [
    { head: "Stage", slot: "a", cell: ([stage, index]) => [phone("Stage "), String(index + 1), phone(", " + count(stage.devices, "device"))] }, { head: "Devices", num: true, cell: ([stage]) => num(stage.devices) },
    { head: "Passed", num: true, slot: "c", cell: ([stage]) => [num(stage.passed), phone(` passed, ${num(stage.failed)} failed`)] }, { head: "Failed", num: true, cell: ([stage]) => h(stage.failed ? "span.bad" : "span", {}, num(stage.failed)) },
    { head: "Time", num: true, slot: "b", cell: ([stage]) => duration(stage) + (stage.ended_at == null && state !== "complete" ? " so far" : "") }], stages.map((stage, index) => [stage, index]));
}
/** Compare the revision with the previous one. The two periods differ in length, so rows are shown as a rate. */
function comparisonTable({ before, after }) {
  const errors = (counters) => (counters.calls || counters.errors ? `${num(counters.errors)} in ${count(counters.calls, "call")}` : "–");
  const rate = (counters) => (!counters.duration_s ? "–" : counters.rows ? formatValue((60 * counters.rows) / counters.duration_s) : "0");
  const isWorse = after.errors > 0 && after.errors * Math.max(1, before.calls) > 2 * before.errors * after.calls;
  return table("Before and after", [{ name: "Measure", cell: (row) => row[0] }, { head: "Before", num: true, cell: (row) => row[1] }, { head: "After", num: true, cell: (row) => row[2] }],
    [["Errors", errors(before), h(isWorse ? "span.bad" : "span", {}, errors(after))], ["Rows/min per device", rate(before), rate(after)]], "", false);
}
async function drawDetails(name) {
  const { devices, history } = cards.get(name);
  if (!devices.parentElement.open && !history.parentElement.open) return;
  let response;
  try { response = await data("deployment", { name }); } catch (error) { for (const el of [devices, history]) fillIfChanged(el, error.message, () => errorNotice(error)); return; }
  const rest = (shown, total, verb) => total > shown && [h("p.soft", {}, `Showing ${num(shown)} of ${num(total)}. This command lists all:`), command(deploymentsCommand(verb, name))];
  fillIfChanged(devices, response.devices.map((item) => [item.device, item.desired, item.reported, item.state, item.detail]), () => [
    revisionsTable("Devices", { head: "Device", cell: (item) => deviceLink(item.device) }, response.devices, "No device matches its targets."), rest(response.devices.length, response.device_count, "status")]);
  fillIfChanged(history, response.history, () => [table("History", [
    { head: "Revision", tight: true, cell: (entry) => String(entry.revision) }, { head: "When", tight: true, slot: "b", cell: (entry) => when(entry.at * 1000) },
    { head: "By", slot: "c", cell: (entry) => safeText(entry.user) }, { head: "Change", slot: "a", cell: (entry) => [phone(`${entry.revision}: `), safeText(entry.change)] },
    { head: "Outcome", slot: "e", cell: (entry) => [h(entry.state === "rolled back" ? "span.bad" : "span", {}, entry.state), entry.reason && h("span.soft", {}, ": ", safeText([entry.reason, entry.failure].filter(Boolean).join("; ")))] }], response.history),
  rest(response.history.length, response.revision_count, "history")]);
}
function createCard(name) {
  const card = { head: h("div.bar"), failed: h("div", { role: "alert", hidden: true }), status: h("div"), figures: h("div.halves"), devices: h("div.inside.revisions", {}, h("p.soft", {}, "Loading")), history: h("div.inside.history", {}, h("p.soft", {}, "Loading")) };
  const details = (title, inside) => h("details", { ontoggle: () => drawDetails(name) }, h("summary", {}, title), inside);
  card.section = h("section.deployment", { "aria-label": name }, card.head, card.failed, card.status, card.figures, h("div.details", {}, details("Devices", card.devices), details("History", card.history)));
  return card;
}
function drawCard(item, role) {
  if (!cards.has(item.name)) cards.set(item.name, createCard(item.name));
  const card = cards.get(item.name), { rollout } = item, level = { paused: "warn", "rolled back": "bad" }[rollout.state], targets = describeTargets(item.targets);
  fillIfChanged(card.head, [rollout.revision, rollout.state, item.revision, item.targets], () => [h("h2", {}, safeText(item.name)), targets && h("span.soft", {}, targets), role === "change" && buttons(item)]);
  fillIfChanged(card.status, [describeRollout(rollout), rollout.reason, rollout.failure, item.states], () => [
    h(level ? "div.notice." + level : "div.lines", {}, h(level ? "h3" : "p", {}, describeRollout(rollout)), rollout.reason && h("p", {}, safeText(rollout.reason)),
      rollout.failure && h("pre", {}, safeText(rollout.failure))), statesBar(item.states)]);
  // After a rollback, and before the first stage, the devices' counters describe another revision.
  const hasStages = rollout.stages.length > 0, hasCounters = rollout.state === "complete" ? item.after.calls > 0 : hasStages && rollout.state !== "rolled back";
  card.figures.hidden = !hasStages && !hasCounters;
  fill(card.figures, hasStages && stagesTable(rollout), hasCounters && comparisonTable(item));
  return card.section;
}
function describeStart(controller) {
  const step = (text, line) => h("li", {}, h("p", {}, text), command(line));
  if (controller === "stopped") return [h("p", {}, "Devices keep running what they have, and rollouts continue when the controller is back. This command shows its state:"), command("edgewater status" + dirOption())];
  return [h("p.soft", {}, "A deployment takes a function file to your devices in stages, and rolls it back if it fails there."),
    h("ol.steps", {}, controller === "none" && step("Open this server to other machines, which also starts the controller:", "edgewater up --host 0.0.0.0" + dirOption()),
      step("On each device, join with the address and token that the server prints, and opt in:", "sudo edgewater agent install --join ADDRESS#TOKEN --accept-deployments"),
      step("Deploy a file:", "edgewater deploy boiler.py --to all" + dirOption()))];
}
function describeAll(controller, deployments) {
  const troubled = deployments.filter(needsAttention).length, active = deployments.filter((item) => item.rollout.state === "running").length;
  if (controller === "stopped") return "The controller is not running";
  if (!deployments.length) return "Nothing is deployed yet";
  return troubled ? count(troubled, "deployment needs attention", "deployments need attention") : active ? count(active, "rollout in progress", "rollouts in progress") : count(deployments.length, "deployment");
}
async function draw() {
  const thisRequest = ++latestRequest;
  let controller, deployments, role;
  try { [{ controller, deployments }, { role }] = await Promise.all([data("deployments"), me]); } catch (error) {
    if (thisRequest !== latestRequest) return;
    fill("#title", "The state of deployments is unknown");
    showFailure($("#failed"), error, h("p.soft", {}, cards.size ? "What follows is the last known state. " : "", "Devices keep running what they have, and this page keeps trying."));
    return;
  }
  if (thisRequest !== latestRequest) return;
  showFailure($("#failed"), null);
  fill("#title", describeAll(controller, deployments));
  $("#start").hidden = deployments.length > 0;
  fillIfChanged($("#start"), [controller, dirOption()], () => describeStart(controller));
  for (const name of cards.keys()) if (!deployments.some((item) => item.name === name)) cards.delete(name);
  const sections = deployments.map((item) => drawCard(item, role)), list = $("#deployments");
  if (sections.length !== list.children.length || sections.some((section, index) => section !== list.children[index])) fill(list, sections);
  await Promise.all(deployments.map((item) => drawDetails(item.name)));
}
draw().then(() => repeatWhileLive(() => REFRESH_MS, draw));
