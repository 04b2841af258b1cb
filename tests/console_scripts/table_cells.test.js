import assert from "node:assert/strict";
import { test } from "node:test";

globalThis.consoleSettings = { timezone: "America/New_York" };
const { chooseFormat } = await import("../../edgewater_server/console/static/pages/dashboard/panels/table_cells.js");

function formatColumn(kind, texts, limits = []) {
  const format = chooseFormat({ name: "value", number: kind === "number", kind }, texts);
  return texts.map((text) => format(text, limits));
}

test("a time has seconds only if its minute has another row, and days have no time", () => {
  const [noon, later] = ["2020-03-15 12:00:07.000000-04:00", "2020-03-15 12:00:31.250000-04:00"];
  assert.deepEqual(formatColumn("timestamp", [noon, "infinity"]), ["15 Mar 2020, 12:00", "infinity"]);
  assert.deepEqual(formatColumn("timestamp", [noon, later]), ["15 Mar 2020, 12:00:07", "15 Mar 2020, 12:00:31"]);
  assert.deepEqual(formatColumn("timestamp", ["2020-03-15 00:00:00.000000-04:00"]), ["15 Mar 2020"]);
});

test("a date keeps its day west of Greenwich, and a text that looks like one stays as it is", () => {
  assert.deepEqual(formatColumn("date", ["2020-03-15"]), ["15 Mar 2020"]);
  assert.deepEqual(formatColumn("text", ["2020-03-15"]), ["2020-03-15"]);
});

test("a number beyond its limit is not rounded onto it", () => {
  assert.deepEqual(formatColumn("number", ["8.0000001", "3.14159265"], [null, 8]), ["8.0000001", "3.142"]);
  assert.deepEqual(formatColumn("number", ["8.000000000000002", "8", "7.25"], [null, 8]), [
    "8.000000000000002",
    "8.00",
    "7.25",
  ]);
});
