// The isolated lines of a dashboard's charts, as the URL has them: `only.NAME=LINE`.

import { ISOLATION_KEY } from "../../shared/plot_legend.js";
import { createContext } from "../../shared/preact.js";

/** The parameter of the panel that is being drawn. */
export const IsolationKey = createContext(/** @type {string | null} */ (null));

/** @param {Api.Panel} panel */
function nameContent({ kind, readings }) {
  return readings?.join("-") ?? kind;
}

/**
 * A chart is named after its readings, so that its link outlasts a new title or place. A draft has no link.
 * @param {Api.Panel} panel
 * @param {Api.DashboardData} [answer]
 */
export function getIsolationKey(panel, answer) {
  if (!answer?.id) {
    return null;
  }
  const name = nameContent(panel);
  const number = answer.dashboard.panels.filter((other) => nameContent(other) === name).indexOf(panel) + 1;
  return number > 1 ? `${ISOLATION_KEY}.${name}.${number}` : `${ISOLATION_KEY}.${name}`;
}

/** @param {URLSearchParams} params */
export function pickIsolations(params) {
  return Object.fromEntries([...params].filter(([key]) => key.startsWith(`${ISOLATION_KEY}.`)));
}
