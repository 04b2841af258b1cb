import assert from "node:assert/strict";
import { test } from "node:test";
import { makeCellFormat, parseNumber } from "../../edgewater_server/console/static/pages/dashboard/panels/cells.js";
import { getDialRange } from "../../edgewater_server/console/static/pages/dashboard/panels/dial.js";
import {
  formatDuration,
  formatExact,
  formatQuantity,
  formatRate,
  formatTicks,
  formatValue,
} from "../../edgewater_server/console/static/shared/numbers.js";

test("a value keeps four significant digits, and its fraction", () => {
  const cases = [
    [0.45, "0.45"],
    [0.0001, "0.0001"],
    [2 / 3, "0.6667"],
    [1013.2, "1,013.2"],
    [99.996, "99.996"],
    [1e9, "1,000,000,000"],
    [0.1 + 0.2, "0.3"],
    [-0, "0"],
    [1.5e-9, "1.5e-9"],
    [1.23456e20, "1.235e+20"],
    [null, "–"],
  ];
  for (const [value, text] of cases) {
    assert.equal(formatValue(value), text);
  }
});

test("a value stays within half a thousandth, and on its side of zero and of a near limit", () => {
  for (let exponent = -4; exponent <= 9; exponent++) {
    for (const factor of [1.00001, 1.23456789, 4.99999, 9.99999, -7.77777]) {
      const value = factor * 10 ** exponent;
      const limit = Number(value.toPrecision(3));
      const shown = Number(formatValue(value, [limit]).replaceAll(",", ""));
      assert.ok(Math.abs(shown / value - 1) <= 0.0005, `${value} is shown as ${shown}`);
      assert.equal(Math.sign(shown - limit), Math.sign(value - limit), `${value} beside ${limit}`);
    }
  }
});

test("a latitude or longitude keeps six decimals, and other readings do not", () => {
  for (const name of ["lat", "Latitude", "gps.lon", "start_lng", "gpsLat", "lat1", "long", "longitude (deg)"]) {
    assert.equal(formatValue(48.137154, [], name), "48.137154", name);
  }
  for (const name of ["", "temperature", "latency", "lat_ms", "plate", "salon", "long_press"]) {
    assert.equal(formatValue(48.137154, [], name), "48.14", name);
  }
  assert.equal(formatValue(-122.41941569, [], "lon"), "-122.419416");
  assert.equal(formatValue(-0.1275862, [], "lon"), "-0.127586");
  assert.equal(formatQuantity(48.137154, "°N", [], "breite"), "48.137154");
  assert.equal(formatQuantity(48.137154, "°C", [], "breite"), "48.14");

  const result = { columns: [{ name: "end_lat", number: true }], rows: [["48.137154"]] };
  assert.equal(makeCellFormat(result, 0, "UTC")("48.137154"), "48.137154");
});

test("a value that differs from its limit only in the last digit does not look equal to it", () => {
  assert.equal(formatValue(0.1 + 0.2, [0.3]), "0.30000000000000004");
  assert.equal(formatValue(2.9999999999999996), "3");
});

test("ticks differ from each other, and have the same number of decimals", () => {
  assert.deepEqual(formatTicks([0.0001, 0.00015, 0.0002]), ["0.00010", "0.00015", "0.00020"]);
  assert.deepEqual(formatTicks([-2.5, -0, 2.5]), ["-2.5", "0.0", "2.5"]);
  assert.deepEqual(formatTicks([0, 1e9]), ["0", "1,000,000,000"]);
});

test("a small rate or duration is not shown as zero", () => {
  assert.deepEqual([0, 0.0167, 2.04, 1234.5].map(formatRate), ["0", "0.017", "2", "1,235"]);
  assert.deepEqual([0.04, 59, 720, 7200, 23 * 86400].map(formatDuration), [
    "0.04 s",
    "59 s",
    "12 min",
    "2 h",
    "23 days",
  ]);
});

test("cells keep small values beside large ones, ids, and the zone of a UTC time", () => {
  const rows = [
    ["1013.2", "2026", "2026-03-01 20:10:00.000000Z"],
    ["0.45", "9007199254740993", ""],
  ];
  const result = { columns: [{ number: true }, { number: true }, { number: false }], rows };
  const shown = rows.map((row) => row.map((text, index) => makeCellFormat(result, index, "Europe/Berlin")(text)));
  assert.deepEqual(shown, [
    ["1,013.2", "2026", "2026-03-01 20:10 UTC"],
    ["0.45", "9007199254740993", ""],
  ]);
  assert.deepEqual(["", "inf", "9007199254740993", "-1e3"].map(parseNumber), [null, null, null, -1000]);
});

test("a dial covers the limits, or else the value, and is never empty", () => {
  assert.deepEqual(getDialRange({}, { value: 70, low: 50, high: 90 }), { start: 42, end: 98 });
  assert.deepEqual(getDialRange({ min: 0, max: 10 }, { value: 70, low: 50, high: 90 }), { start: 0, end: 10 });
  assert.deepEqual(getDialRange({}, { value: 71.5, low: null, high: null }), { start: 0, end: 100 });
  assert.deepEqual(getDialRange({}, { value: -18, low: null, high: null }), { start: -20, end: 0 });
  for (const panel of [{}, { min: 500 }, { max: -500 }]) {
    const { start, end } = getDialRange(panel, { value: 0, low: 0, high: 0 });
    assert.ok(start < end);
  }
});

test("an exact number has all its digits", () => {
  for (const value of [254.71, 83795.367, 0.1 + 0.2, -1 / 3, 1.2345678e-9, 2 ** 53, 0]) {
    assert.equal(Number(formatExact(value).replaceAll(",", "")), value);
  }
  assert.deepEqual([formatExact(12.5, "EUR"), formatExact(12.505, "EUR")], ["12.50", "12.505"]);
});

test("money has cents, by its code or its sign", () => {
  for (const unit of ["EUR", "CHF", "USD", "€", "R$", "zł", "kr"]) {
    assert.deepEqual([formatQuantity(1234.564, unit), formatQuantity(0.3, unit)], ["1,234.56", "0.30"], unit);
  }
  for (const unit of ["JPY", "RPM", "kWh", "EUR/kWh", undefined]) {
    assert.equal(formatQuantity(1234, unit), "1,234", unit);
  }
});
