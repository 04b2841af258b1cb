"use strict";
// The states of a deployment on a device, for the page Deployments and the page of a device.

/** Each state's label and style, in the order of the bar. */
const DEVICE_STATES = new Map([
  ["running", ["running", "well"]], ["trial", ["on trial", "busy"]], ["updating", ["updating", "busy"]], ["removing", ["removing", "busy"]],
  ["failed", ["failed", "bad"]], ["blocked", ["cannot install", "warn"]], ["inconclusive", ["inconclusive", "warn"]], ["unknown revision", ["unknown revision", "warn"]],
  ["waiting", ["waiting", "idle"]], ["offline", ["offline", "away"]], ["not accepting", ["not accepting deployments", "away"]],
]);
const describeState = (state) => DEVICE_STATES.get(state) || [state, "idle"];
function deviceState(item) {
  const [label, style] = describeState(item.state);
  return h("span.line", {}, mark(style), h("span", {}, label, item.state === "offline" && item.last_seen_at != null && ` for ${span(Math.max(0, now() - item.last_seen_at * 1000))}`));
}
/** Build a table of desired and reported revisions. `first` is the column that names each row. */
const revisionsTable = (caption, first, rows, empty) => table(caption, [
  { ...first, slot: "a" },
  { head: "Desired", tight: true, slot: "c", cell: (item) => [phone("desired "), num(item.desired), phone(`, reported ${num(item.reported)}`)] },
  { head: "Reported", tight: true, cell: (item) => num(item.reported) },
  { head: "State", tight: true, slot: "b", cell: deviceState },
  { name: "Reason", slot: "e", cell: (item) => item.detail ? h("span.soft", {}, safeText(item.detail)) : null }], rows, empty);
