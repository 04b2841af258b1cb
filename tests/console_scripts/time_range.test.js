import assert from "node:assert/strict";
import { test } from "node:test";
import { fromWallClock, toWallClock } from "../../edgewater_server/console/static/shared/calendar.js";
import {
  parseRange,
  resolveRange,
  stepRange,
  zoomRange,
} from "../../edgewater_server/console/static/shared/time_range.js";

const BERLIN = "Europe/Berlin";
const at = (text) => Date.parse(text) / 1000;

test("a wall clock's time is read in its zone, also where the clocks change", () => {
  assert.equal(fromWallClock("2026-03-02T01:40", "Asia/Kolkata"), at("2026-03-01T20:10Z"));
  assert.equal(fromWallClock("2026-10-25T02:30", BERLIN), at("2026-10-25T02:30+02:00"));
  assert.equal(fromWallClock("2026-03-29T02:30", BERLIN), at("2026-03-29T03:30+02:00"));
  assert.equal(toWallClock(at("2026-07-01T02:00Z"), "America/St_Johns"), "2026-06-30T23:30");
  assert.ok(Number.isNaN(fromWallClock("", BERLIN)));
});

test("yesterday is a calendar day, which may have 23 hours or start at one o'clock", () => {
  assert.deepEqual(resolveRange({ day: "yesterday" }, at("2026-03-30T00:30+02:00"), BERLIN), {
    from: at("2026-03-29T00:00+01:00"),
    to: at("2026-03-30T00:00+02:00"),
  });
  assert.equal(
    resolveRange({ day: "today" }, at("2026-03-08T12:00-04:00"), "America/Havana").from,
    at("2026-03-08T01:00-04:00"),
  );
});

test("steps keep whole days over a change of the clocks, and lead back to today", () => {
  const now = at("2026-03-31T12:00+02:00");
  let range = { day: "today" };
  for (let step = 0; step < 3; step++) {
    range = stepRange(range, -1, now, BERLIN);
  }
  assert.deepEqual(range, { from: at("2026-03-28T00:00+01:00"), to: at("2026-03-29T00:00+01:00") });
  for (let step = 0; step < 3; step++) {
    range = stepRange(range, 1, now, BERLIN);
  }
  assert.deepEqual(range, { day: "today" });
});

test("a step back from the last hours and one forward follow the clock again", () => {
  const now = at("2026-06-02T06:00Z");
  const before = stepRange({ last: 8 * 3600 }, -1, now, BERLIN);
  assert.deepEqual(before, { from: now - 16 * 3600, to: now - 8 * 3600 });
  assert.deepEqual(stepRange(before, 1, now + 30, BERLIN), { last: 8 * 3600 });
});

test("a URL without a usable range has none, and a zoom lasts at least ten minutes", () => {
  for (const query of ["", "last=x", "last=-1", "from=9&to=5", "from=1&to=1e300", "day=monday"]) {
    assert.equal(parseRange(new URLSearchParams(query)), null);
  }
  assert.deepEqual(zoomRange({ from: 1000, to: 1002 }), { from: 701, to: 1301 });
});

test("last month is a calendar month of the zone, also over a change of the clocks or of the year", () => {
  const range = parseRange(new URLSearchParams("month=last"));
  assert.deepEqual(resolveRange(range, at("2026-04-01T00:30+02:00"), BERLIN), {
    from: at("2026-03-01T00:00+01:00"),
    to: at("2026-04-01T00:00+02:00"),
  });
  assert.equal(resolveRange(range, at("2026-01-31T12:00Z"), BERLIN).from, at("2025-12-01T00:00+01:00"));
});

test("steps go from month to month whatever their lengths, and lead back to this month", () => {
  const step = (range, direction) => stepRange(range, direction, at("2028-04-30T12:00Z"), BERLIN);
  const february = step({ month: "last" }, -1);
  assert.deepEqual(february, { from: at("2028-02-01T00:00+01:00"), to: at("2028-03-01T00:00+01:00") });
  assert.deepEqual(step(step(february, 1), 1), { month: "this" });
});

test("steps from a week of daily values give whole days, and lead back to it", () => {
  const step = (range, direction) => stepRange(range, direction, at("2026-04-08T11:52+02:00"), BERLIN, 86400);
  const before = step({ last: 7 * 86400 }, -1);
  assert.deepEqual(before, { from: at("2026-03-25T00:00+01:00"), to: at("2026-04-01T00:00+02:00") });
  assert.deepEqual(step(before, 1), { last: 7 * 86400 });
});
