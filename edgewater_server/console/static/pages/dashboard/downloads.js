// The files that a dashboard offers: one for each panel or table of a job, and then the readings themselves.

import { getPanelTitle } from "../../shared/dashboard_documents.js";
import { READINGS } from "../../shared/readings_download.js";
import { getIsolationKey } from "./isolation.js";
import { listShownReadings } from "./panels/chart.js";
import { NEWEST_FIRST } from "./table_orders.js";

/** @typedef {ReturnType<typeof import("./data.js").useBoard>["getData"]} GetData */

/**
 * Return the parameters that limit the files of charts with an isolated line to the lines on the screen.
 * @param {Api.DashboardData} answer
 * @param {GetData} getData
 * @param {URLSearchParams} urlParams
 */
export function encodeShownLines(answer, getData, urlParams) {
  /** @type {Record<string, string>} */
  const params = {};
  for (const [index, panel] of answer.dashboard.panels.entries()) {
    const isolatedId = urlParams.get(getIsolationKey(panel, answer) ?? "");
    const { result } = getData(panel);
    if (isolatedId && panel.kind === "chart" && result && "lines" in result) {
      const readings = listShownReadings(/** @type {Api.ChartResult} */ (result), isolatedId);
      if (readings) {
        params[`lines.${index}`] = JSON.stringify(readings);
      }
    }
  }
  return params;
}

/**
 * @param {Api.DashboardData} answer
 * @param {import("./data.js").View} view
 * @param {Record<string, string>} shownLines
 */
export function listDownloads(answer, { orders }, shownLines) {
  const { id, downloads = [], table_names: names = {} } = answer;
  const { panels } = answer.dashboard;
  const titles = downloads.map((indexes) =>
    [...new Set(indexes.map((index) => getPanelTitle(panels[index])))].join(", "),
  );
  const files = downloads.map(([index], position) => {
    const title = titles[position];
    const isAmbiguous = titles.indexOf(title) !== titles.lastIndexOf(title);
    // Without an order, the route gives a Table's oldest rows first.
    const key = `sort.${names[index]}`;
    const order = index in names ? { [key]: orders?.[key] ?? NEWEST_FIRST } : {};
    return {
      name: isAmbiguous ? `${title} (${panels[index].kind}, panel ${index + 1})` : title,
      params: { dashboard: id, panel: String(index), ...order, ...shownLines },
    };
  });

  const shown = {
    name: "Single readings behind the panels",
    params: { dashboard: id, panel: "readings", ...shownLines },
  };
  return [...files, ...(answer.shows_readings ? [shown] : []), READINGS];
}
