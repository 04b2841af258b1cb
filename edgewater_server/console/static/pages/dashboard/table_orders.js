// The orders of a dashboard's Tables, as the URL has them: `sort.NAME=desc:COLUMN`, or `beyond:desc:COLUMN`.

import { changeUrl } from "../../shared/url.js";

/** @typedef {{ order: string, isBeyondFirst: boolean }} Order `order` is `asc:COLUMN` or `desc:COLUMN`. */

export const NEWEST_FIRST = "desc:ts";
const BEYOND_FIRST = "beyond:";

/**
 * @param {string} text
 * @returns {Order}
 */
export function parseOrder(text) {
  const isBeyondFirst = text.startsWith(BEYOND_FIRST);
  return { order: isBeyondFirst ? text.slice(BEYOND_FIRST.length) : text, isBeyondFirst };
}

/** @param {Order} order */
export function formatOrder({ order, isBeyondFirst }) {
  return isBeyondFirst ? BEYOND_FIRST + order : order;
}

/**
 * Return the index of the Table that an order names. A dashboard's only Table keeps its order through any edit.
 * @param {string} name
 * @param {Api.DashboardData} answer
 */
function findTable(name, { table_names: names = {}, table_aliases: aliases = {} }) {
  const indexes = Object.keys(names);
  if (indexes.length === 1) {
    return indexes[0];
  }
  return indexes.find((index) => names[index] === name || aliases[index].includes(name));
}

/**
 * An old link or an edit can leave an order whose column is gone, and the server would refuse it for good. An order
 * that has a Table's index or title gets its name, which outlasts both.
 * @param {import("./data.js").View} view
 * @param {Api.DashboardData} answer
 */
export function tidyOrders({ orders = {} }, answer) {
  for (const [key, text] of Object.entries(orders)) {
    const index = findTable(key.slice("sort.".length), answer);
    const name = index && answer.table_names?.[index];
    const columns = answer.dashboard.panels[Number(index)]?.columns;
    const column = parseOrder(text).order.replace(/^\w+:/, "");
    if (!columns || !["ts", "device", ...columns].includes(column)) {
      changeUrl([key]);
    } else if (key !== `sort.${name}`) {
      changeUrl([key, `sort.${name}`], { [`sort.${name}`]: orders[`sort.${name}`] ?? text });
    }
  }
}
