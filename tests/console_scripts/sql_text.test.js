import assert from "node:assert/strict";
import { test } from "node:test";
import { listCompletions } from "../../edgewater_server/console/static/pages/sql/completions.js";
import {
  cycleSort,
  makeTimeFormat,
  quoteName,
  splitAtCarets,
} from "../../edgewater_server/console/static/pages/sql/text.js";

const TABLES = {
  tables: [
    { name: "tariffs", columns: ["price", "ts"] },
    { name: "wide", columns: ["ts", "Zähler"] },
    { name: "devices", columns: ["device"] },
  ],
  functions: ["avg", "substr", "sum", "time_bucket"],
  macros: [
    { name: "time_in_state", is_table: true },
    { name: "approx_percentile", is_table: false },
  ],
  reserved_words: ["select"],
};

function complete(before, prefix, after = "") {
  const completions = listCompletions(TABLES, { sql: before + prefix + after, before, prefix });
  return completions.sort((first, second) => second.score - first.score).map(({ value }) => value);
}

function shorten(texts, zone = "UTC") {
  return texts.map(makeTimeFormat(texts, zone));
}

test("a name is quoted if it is reserved or has other characters", () => {
  assert.deepEqual(
    ["wide", "Offset", 'a "b"'].map((name) => quoteName(name, ["offset"])),
    ["wide", '"Offset"', '"a ""b"""'],
  );
});

test("clicks on a column sort upwards, downwards, and as the query does", () => {
  const first = cycleSort(null, 2);
  const second = cycleSort(first, 2);
  assert.deepEqual([first.isDescending, second.isDescending, cycleSort(second, 2)], [false, true, null]);
});

test("the columns of the query's tables are offered first, and in quotes after a quote", () => {
  assert.deepEqual(complete("SELECT ", "t", " FROM wide").slice(0, 2), ["ts", '"Zähler"']);
  assert.ok(complete("SELECT ", '"t').includes('"ts"'));
  assert.ok(complete("SELECT $", "f").includes("from"));
  assert.ok(complete("SELECT ", "$").includes("$from"));
});

test("tables come first only where a table belongs, and columns and functions elsewhere", () => {
  for (const [before, prefix, expected] of [
    ["SELECT ", "av", "avg"],
    ["SELECT ", "su", "sum"],
    ["SELECT ", "app", "approx_percentile"],
    ["SELECT ", "tim", "time_bucket"],
    ["SELECT ts, ", "dev", "device"],
    ["FROM wide ORDER BY ts, ", "dev", "device"],
    ["FROM wide JOIN tariffs USING (ts, ", "dev", "device"],
    ["SELECT extract(hour FROM ", "dev", "device"],
    ["SELECT 1 IS DISTINCT FROM ", "dev", "device"],
    ["SELECT 'from', ", "dev", "device"],
    ["FROM ", "tim", "time_in_state"],
    ["SELECT ts from -- which?\n", "dev", "devices"],
    ["FROM wide, ", "dev", "devices"],
    ["FROM wide JOIN ", "dev", "devices"],
    ["FROM time_in_state(", "dev", "devices"],
  ]) {
    const first = complete(before, prefix).find((value) => value.startsWith(prefix));
    assert.equal(first, expected, before + prefix);
  }
});

test("an error is split around the line that its carets point at", () => {
  const parts = { before: "failed\n\n", excerpt: "LINE 1: 2 ^ x\n            ", carets: "^", after: "hint" };
  assert.deepEqual(splitAtCarets(`${parts.before}${parts.excerpt}^\nhint`), parts);
  assert.equal(splitAtCarets("no operator ^"), null);
});

test("nothing is offered in a string, a comment or a number, or for a closing quote", () => {
  for (const [before, prefix] of [
    ["'a ", "t"],
    ["-- ", "t"],
    ["/* a\n", "t"],
    ["", "1"],
    ['"a [b]', '"'],
  ]) {
    assert.deepEqual(complete(before, prefix), [], before);
  }
  assert.ok(complete("-- it's\n/* ' */ '--' \"'\" ", "t").length > 0);
});

test("times are as short as they can be without looking equal", () => {
  const minute = "2026-10-25 02:30";
  assert.deepEqual(shorten([`${minute}:01.123456Z`, "infinity"]), [`${minute}:01`, "infinity"]);
  assert.deepEqual(shorten([`${minute}:01.000000Z`], "Europe/Berlin"), [`${minute}:01 UTC`]);
  assert.deepEqual(shorten([`${minute}:01.100000`, `${minute}:01.200000`]), [`${minute}:01.100`, `${minute}:01.200`]);
  assert.deepEqual(shorten([`${minute}:00.000000+02:00`, `${minute}:00.000000+01:00`]), [
    `${minute}:00+02:00`,
    `${minute}:00+01:00`,
  ]);
});
