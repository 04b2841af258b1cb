// The page's query parameters, which hold everything that a shared link must keep, and links to other pages.

import { Store, useStore } from "./store.js";

/** @typedef {Record<string, string | number> | (string | number)[][]} Params */

const search = new Store(location.search);
addEventListener("popstate", () => search.set(location.search));

export function useUrlParams() {
  return new URLSearchParams(useStore(search));
}

/** @param {Params} params */
function toSearchParams(params) {
  const pairs = Array.isArray(params) ? params : Object.entries(params);
  return new URLSearchParams(pairs.map((pair) => pair.map(String)));
}

/**
 * Remove the parameters `keys`, and add `params`. A zoom gets an entry in the history, so that it can be undone.
 * @param {string[]} keys
 * @param {Params} params
 */
export function changeUrl(keys, params = {}, { isZoom = false } = {}) {
  const kept = [...new URLSearchParams(location.search)].filter(([key]) => !keys.includes(key));
  const query = String(new URLSearchParams([...kept, ...toSearchParams(params)]));
  const url = location.pathname + (query ? `?${query}` : "");
  if (isZoom) {
    history.pushState({ isZoom }, "", url);
  } else {
    history.replaceState(keys.includes("from") ? null : history.state, "", url);
  }
  search.set(location.search);
}

export function isZoomed() {
  return Boolean(history.state?.isZoom);
}

/**
 * @param {string} path
 * @param {Params} params
 */
export function buildUrl(path, params) {
  return `${path}?${toSearchParams(params)}`;
}

/** @param {string} id */
export function getDeviceUrl(id) {
  return buildUrl("device.html", { id });
}

/** @param {string} id */
export function getDashboardUrl(id) {
  return buildUrl("dashboard.html", { id });
}
