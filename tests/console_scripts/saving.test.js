import assert from "node:assert/strict";
import { test } from "node:test";
import { Saver } from "../../edgewater_server/console/static/pages/dashboard/saving.js";

const fail = (status) => Object.assign(new Error("failed"), { status });

/** A server at revision 1 that accepts a repeated save. Each of `losses` loses one "request" or "answer". */
function connect(...losses) {
  const stored = { revision: 1, dashboard: "first" };
  const saver = new Saver(async ({ id, revision, dashboard }) => {
    const loss = losses.shift();
    if (loss !== "request" && revision === stored.revision) {
      Object.assign(stored, { revision: revision + 1, dashboard });
    }
    if (loss) {
      throw fail(0);
    }
    if (stored.revision !== revision + 1 || stored.dashboard !== dashboard) {
      throw fail(409);
    }
    return { id, revision: stored.revision };
  });
  return { stored, save: (dashboard) => saver.save({ id: "a", revision: 1, dashboard }) };
}

test("the last edit is saved, whichever requests and answers were lost before", async () => {
  for (const losses of [["answer"], ["request"], ["answer", "request"], ["answer", null, "answer"]]) {
    const { stored, save } = connect(...losses);
    for (const index of losses.filter(Boolean).keys()) {
      await assert.rejects(save(`edit ${index}`), { status: 0 });
    }
    await save("last");
    assert.equal(stored.dashboard, "last");
  }
});

test("another editor's save after a lost answer is not overwritten", async () => {
  const { stored, save } = connect("answer");
  await assert.rejects(save("mine"));
  Object.assign(stored, { revision: 3, dashboard: "theirs" });
  await assert.rejects(save("mine again"), { status: 409 });
  assert.equal(stored.dashboard, "theirs");
});
