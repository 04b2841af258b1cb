// Keeps the data of a dashboard's panels current. Each panel is asked for at the pace that the server sets for it, so
// a slow one holds up no other.

import { get, pause, post, whileLoading } from "../../shared/api.js";
import { isLimited } from "../../shared/audience.js";
import { getDataKey, getSavedRange, NEW_DASHBOARD } from "../../shared/dashboard_documents.js";
import { settle } from "../../shared/hooks.js";
import { useLayoutEffect, useState } from "../../shared/preact.js";
import { resolveNow } from "../../shared/range_picker.js";
import { zone } from "../../shared/time.js";
import { ROWS_MAX } from "./panels/show_all.js";

/** @import { ApiError } from "../../shared/api.js" */
/** @import { TimeRange } from "../../shared/time_range.js" */
/** @typedef {Record<string, string>} Params */
/** @typedef {{ device?: string, site?: string, devices?: string }} Selection */
/**
 * What is missing comes from the dashboard.
 * @typedef {{ range: TimeRange | null, selection: Selection, showsAll?: boolean, orders?: Params }} View
 */
/** @typedef {{ id: string } | { dataKeys: string[] }} Source A stored dashboard, or the panels of an unsaved one. */

/**
 * @typedef {object} Board
 * @property {Api.DashboardData} [answer] The last one.
 * @property {number} answeredAtMs By the browser's clock.
 * @property {ApiError} [error] Why the last request failed.
 * @property {Map<string, { result: Api.PanelResult, viewKey: string }>} results By the panels' result keys.
 */

const CHECK_INTERVAL_S = 2;
const RETRY_S = 3;

/**
 * @param {Source} source
 * @param {View} view
 * @param {string} panels
 * @returns {Promise<Api.DashboardData>}
 */
function request(source, { range, selection, showsAll, orders }, panels) {
  const times = range && !("last" in range) ? resolveNow(range) : range;
  const params = { ...times, ...selection, ...(showsAll && { rows: ROWS_MAX }), zone, panels };
  if ("id" in source) {
    return get("dashboard-data", { id: source.id, ...params, ...orders });
  }
  const dashboard = { ...NEW_DASHBOARD, name: "Preview", panels: source.dataKeys.map((key) => JSON.parse(key)) };
  return post("dashboard-preview", { dashboard }, params);
}

/**
 * A limited viewer gets panels without their tables and selectors, so two that look equal can have different data.
 * So can two Tables of a stored dashboard, by their orders.
 * @param {Api.Panel} panel
 * @param {Api.DashboardData} [answer]
 */
function getResultKey(panel, answer) {
  const needsIndex = isLimited || (answer?.id && panel.kind === "table");
  return (needsIndex ? `${answer?.dashboard.panels.indexOf(panel)} ` : "") + getDataKey(panel);
}

/**
 * @param {Board} board
 * @param {Api.DashboardData} answer
 * @param {string} viewKey
 * @returns {Board}
 */
function mergeAnswer(board, answer, viewKey) {
  /** @type {Board["results"]} */
  const results = new Map();
  for (const [index, panel] of answer.dashboard.panels.entries()) {
    const key = getResultKey(panel, answer);
    const result = answer.panels[index];
    const entry = result && !("pending" in result) ? { result, viewKey } : (results.get(key) ?? board.results.get(key));
    if (entry) {
      results.set(key, entry);
    }
  }
  return { answer, answeredAtMs: Date.now(), results };
}

/** Knows when each panel's data must be asked for again. */
class Schedule {
  /** @type {number[] | null} */
  #dueAtMs = null;
  #documentAndStart = "";

  /** Return the value of the request's parameter `panels`. */
  listDue() {
    const due = this.#dueAtMs?.flatMap((atMs, index) => (atMs <= performance.now() ? [index] : []));
    return due?.join(",") ?? "all";
  }

  /**
   * @param {Api.DashboardData} answer
   * @param {View} view
   */
  update({ panels, dashboard, from }, view) {
    // At midnight, no panel may go on showing yesterday as today until its own pause ends.
    const start = "last" in (view.range ?? getSavedRange(dashboard)) ? null : from;
    // A limited viewer's panels come and go with their devices, also while the revision stays.
    const text = JSON.stringify([dashboard, start]);
    const previous = text === this.#documentAndStart ? this.#dueAtMs : null;
    this.#documentAndStart = text;
    this.#dueAtMs = panels.map((result, index) => {
      if (!result) {
        return previous?.[index] ?? 0;
      }
      return "pending" in result ? 0 : performance.now() + 1000 * result.refresh_s;
    });
  }

  get isWaitingForServer() {
    return Boolean(this.#dueAtMs?.includes(0));
  }
}

/**
 * @param {Source} source
 * @param {View} view
 * @param {(change: (board: Board) => Board) => void} setBoard
 * @param {AbortSignal} signal
 */
async function follow(source, view, setBoard, signal) {
  const schedule = new Schedule();
  for (let isQuiet = false; !signal.aborted; isQuiet = true) {
    const { data: answer, error } = await settle(whileLoading(request(source, view, schedule.listDue()), { isQuiet }));
    if (signal.aborted) {
      return;
    }
    if (answer) {
      schedule.update(answer, view);
      setBoard((board) => mergeAnswer(board, answer, JSON.stringify(view)));
      await pause(schedule.isWaitingForServer ? 0 : Math.min(answer.refresh_s, CHECK_INTERVAL_S));
    } else {
      setBoard((board) => ({ ...board, error }));
      await pause(RETRY_S);
    }
  }
}

/**
 * @param {Source} source
 * @param {View} view
 */
export function useBoard(source, view) {
  const [board, setBoard] = useState(/** @type {Board} */ ({ answeredAtMs: 0, results: new Map() }));
  const [reloads, setReloads] = useState(0);
  const viewKey = JSON.stringify(view);
  useLayoutEffect(() => {
    const following = new AbortController();
    follow(source, view, setBoard, following.signal);
    return () => following.abort();
  }, [JSON.stringify(source), viewKey, reloads]);

  /**
   * Return a panel's last result, and whether the one for the present view has still to come.
   * @param {Api.Panel} panel
   */
  const getData = (panel) => {
    const entry = board.results.get(getResultKey(panel, board.answer));
    return { result: entry?.result, isLoading: entry?.viewKey !== viewKey, answer: board.answer };
  };
  return { ...board, getData, reload: () => setReloads((count) => count + 1) };
}

/**
 * @param {Api.Panel[]} panels
 * @returns {Source}
 */
export function toDraftSource(panels) {
  return { dataKeys: [...new Set(panels.map(getDataKey))].sort() };
}
