// The limits and defaults for new dashboards and panels. A page that only shows a dashboard does not load them.

export const PANELS_MAX = 24;
const NAME_CHARACTERS_MAX = 100;

/** @type {[Api.SqlView, string][]} */
export const SQL_VIEWS = [
  ["table", "Table"],
  ["chart", "Chart"],
  ["bars", "Bars"],
  ["number", "Number"],
];

/** @param {string} name */
export function nameCopy(name) {
  const suffix = " (copy)";
  return [...name].slice(0, NAME_CHARACTERS_MAX - suffix.length).join("") + suffix;
}

/**
 * @param {Api.PanelKind} kind
 * @param {Api.SqlView} [show]
 */
export function getDefaultSize(kind, show) {
  if (kind === "value" || kind === "total" || (kind === "sql" && show === "number")) {
    return { width: 3, height: 1 };
  }
  if (kind === "table") {
    return { width: 12, height: 2 };
  }
  if (kind === "map") {
    return { width: 12, height: 4 };
  }
  if (kind === "gauge") {
    return { width: 3, height: 2 };
  }
  return { width: 6, height: kind === "state" ? 1 : 2 };
}
