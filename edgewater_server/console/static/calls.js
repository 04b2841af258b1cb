"use strict";
// The calls page: the gateway's latest calls, and the devices on which each was attempted.
const REFRESH_MS = 2e3;
const OUTCOMES = { done: "done", refused: "refused, not run", "too-late": "too late, not run", unknown: "unknown" };

const route = (call) => call.route.map(([device, outcome], at) => [at > 0 && ", then ", h("a", { href: deviceUrl(device) }, safeText(device)), call.route.length > 1 && ` (${outcome})`]).flat();
async function draw() {
  let gateway;
  try { gateway = await data("calls"); } catch (error) { fill("#list", errorNotice(error, draw)); return; }
  const { url, outcomes = {}, last_calls: calls = [], served = [] } = gateway;
  const all = Object.values(outcomes).reduce((sum, item) => sum + item, 0), others = all - (outcomes.done || 0);
  fill("#title", !url ? "The gateway is not running" : !all ? "No function has been called yet" : count(all, "call") + (others ? `, ${num(others)} without a result` : ""));
  fill("#list", calls.length > 0 && table("Latest calls", [
    { head: "When", tight: true, slot: "b", cell: (call) => when(call.at * 1e3) },
    { head: "Request", slot: "a", cell: (call) => h("span.line", {}, (call.outcome !== "done" || call.status >= 500) && mark("warn"), safeText(call.request)) },
    { head: "Caller", cell: (call) => safeText(call.caller) }, { head: "Route", slot: "c", cell: route },
    { head: "Outcome", slot: "d", cell: (call) => `${call.status} ${OUTCOMES[call.outcome]}` }, { head: "ms", num: true, cell: (call) => num(call.ms) },
    { head: "Trace", cell: (call) => h("span.soft", {}, call.id) },
  ], calls, "None."), command(calls.length ? `edgewater trace ${calls[0].id}${dirOption()}` : url ? `curl ${url}/f/NAME/` : "edgewater up" + dirOption()));
  fill("#served", table("Functions", [
    { head: "Function", slot: "a", cell: (item) => safeText(item.function) }, { head: "Served by", slot: "b", cell: (item) => count(item.devices, "device") },
    { head: "In cool-down", slot: "c", cell: (item) => safeText(item.resting.join(", ")) },
  ], served.sort((a, b) => a.function.localeCompare(b.function)), "None."));
}
draw().then(() => repeatWhileLive(() => REFRESH_MS, draw));
