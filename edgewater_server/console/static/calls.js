"use strict";
// The last calls through the gateway, and the devices that each was tried on.
const AGAIN_MS = 2e3;
const ENDS = { done: "done", refused: "refused, not run", "too-late": "too late, not run", unknown: "unknown" };

const route = (call) => call.route.map(([device, end], at) => [at > 0 && ", then ", h("a", { href: deviceAt(device) }, said(device)), call.route.length > 1 && ` (${end})`]).flat();
async function draw() {
  let found;
  try { found = await data("calls"); } catch (error) { fill("#list", wrong(error)); return; }
  const { url, outcomes = {}, last_calls: calls = [], served = [] } = found;
  const all = Object.values(outcomes).reduce((sum, one) => sum + one, 0), others = all - (outcomes.done || 0);
  fill("#title", !url ? "No gateway runs" : !all ? "No function was called yet" : count(all, "call") + (others ? `, ${num(others)} without a result` : ""));
  fill("#list", calls.length > 0 && table("Last calls", [
    { head: "When", tight: true, slot: "b", cell: (call) => when(call.at * 1e3) },
    { head: "Request", slot: "a", cell: (call) => h("span.line", {}, (call.outcome !== "done" || call.status >= 500) && mark("warn"), said(call.request)) },
    { head: "Caller", cell: (call) => said(call.caller) }, { head: "Route", slot: "c", cell: route },
    { head: "End", slot: "d", cell: (call) => `${call.status} ${ENDS[call.outcome]}` }, { head: "ms", num: true, cell: (call) => num(call.ms) },
    { head: "Trace", cell: (call) => h("span.soft", {}, call.id) },
  ], calls, "None."), command(calls.length ? `edgewater trace ${calls[0].id}${inDirectory()}` : url ? `curl ${url}/f/NAME/` : "edgewater up" + inDirectory()));
  fill("#served", table("Functions", [
    { head: "Function", slot: "a", cell: (one) => said(one.function) }, { head: "Served by", slot: "b", cell: (one) => count(one.devices, "device") },
    { head: "Left alone for now", slot: "c", cell: (one) => said(one.resting.join(", ")) },
  ], served.sort((a, b) => a.function.localeCompare(b.function)), "None."));
}
draw().then(() => again(() => AGAIN_MS, draw));
