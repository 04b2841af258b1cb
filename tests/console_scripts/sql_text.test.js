import assert from "node:assert/strict";
import { test } from "node:test";
import { cycleSort, quoteName, sortQuery } from "../../edgewater_server/console/static/pages/sql/text.js";

test("a name is quoted if it is reserved or has other characters", () => {
  assert.deepEqual(
    ["wide", "Offset", 'a "b"'].map((name) => quoteName(name, ["offset"])),
    ["wide", '"Offset"', '"a ""b"""'],
  );
});

test("a sorted query loses its last semicolon and nothing else", () => {
  const sort = { column: 1, isDescending: true };
  for (const ending of ["", ";", "; -- why\n\n-- more\n"]) {
    assert.equal(
      sortQuery(`SELECT 1, '; --'${ending}`, sort),
      "FROM (\nSELECT 1, '; --'\n) ORDER BY 2 DESC NULLS LAST",
    );
  }
});

test("clicks on a column sort upwards, downwards, and as the query does", () => {
  const first = cycleSort(null, 2);
  const second = cycleSort(first, 2);
  assert.deepEqual([first.isDescending, second.isDescending, cycleSort(second, 2)], [false, true, null]);
});
