// Requests to the console's API.

import { isLimited } from "./audience.js";
import { Store } from "./store.js";
import { buildUrl } from "./url.js";

/** @import { Params } from "./url.js" */

const READ_TIMEOUT_S = 90;
const LOADING_AFTER_MS = 300;
const SLOW_AFTER_MS = 5000;
const DOWNLOAD_KEPT_MS = 60_000;

/** What the page says about the requests that it is waiting for. */
export const loadingText = new Store("");

/** @type {Map<symbol, "loading" | "slow">} */
const waits = new Map();
let isLeaving = false;

export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status The HTTP status, or 0 if there was no answer.
   * @param {string} needs The field with which a refused change can be confirmed, or the format that a file needs.
   * @param {Record<string, string>} [current] The values that somebody else has changed, which made the server refuse.
   */
  constructor(message, status = 0, needs = "", current = undefined) {
    super(message);
    this.status = status;
    this.needs = needs;
    this.current = current;
  }
}

/** @param {unknown} error */
export function toApiError(error) {
  if (error instanceof ApiError) {
    return error;
  }
  return new ApiError(error instanceof Error ? error.message : String(error));
}

function describeWaits() {
  const states = [...waits.values()];
  if (states.includes("slow")) {
    loadingText.set("Still loading. The server is slow to answer.");
  } else {
    loadingText.set(states.length ? "Loading…" : "");
  }
}

/**
 * Say that the page is loading until `promise` settles. A quiet request is mentioned only when it is slow.
 * @template T
 * @param {Promise<T>} promise
 */
export async function whileLoading(promise, { isQuiet = false } = {}) {
  const key = Symbol();
  const setState = (/** @type {"loading" | "slow"} */ state) => {
    waits.set(key, state);
    describeWaits();
  };
  const timers = [setTimeout(setState, SLOW_AFTER_MS, "slow")];
  if (!isQuiet) {
    timers.push(setTimeout(setState, LOADING_AFTER_MS, "loading"));
  }
  try {
    return await promise;
  } finally {
    timers.forEach(clearTimeout);
    waits.delete(key);
    describeWaits();
  }
}

function goToSignIn() {
  if (!isLeaving && document.body.dataset.page !== "signin") {
    leaveFor(buildUrl("signin.html", { to: location.pathname + location.search }));
  }
}

/**
 * Go to another page. Requests that are refused meanwhile no longer lead to the sign-in page.
 * @param {string} url
 */
export function leaveFor(url) {
  isLeaving = true;
  location.assign(url);
}

/**
 * Return the response, or throw an ApiError with the server's message.
 * @param {string} path
 * @param {Params} params
 * @param {RequestInit} options
 */
export async function send(path, params, options) {
  const response = await fetch(buildUrl(`api/${path}`, params), options).catch((error) => {
    const advice = isLimited ? "Check your connection." : "Check that `edgewater up` is running.";
    throw explainFailure(error, `The console is not responding. ${advice}`);
  });
  if (response.ok) {
    return response;
  }
  if (response.status === 401) {
    goToSignIn();
  }
  const { error, needs, current } = await response.json().catch(() => ({})); // A proxy's error page is not JSON.
  const advice = isLimited ? "try again later." : "see its log: edgewater logs";
  throw new ApiError(error || `The console failed (${response.status}); ${advice}`, response.status, needs, current);
}

/**
 * @param {Error} error
 * @param {string} otherwise
 */
function explainFailure(error, otherwise) {
  return new ApiError(error.name === "TimeoutError" ? "The console did not answer in time." : otherwise);
}

/**
 * @param {Error} error
 * @returns {never}
 */
function throwCutOff(error) {
  throw explainFailure(error, "The console's answer was cut off.");
}

/**
 * @param {string} path
 * @param {Params} params
 */
export async function get(path, params = {}, timeoutS = READ_TIMEOUT_S) {
  const response = await send(path, params, { signal: AbortSignal.timeout(timeoutS * 1000) });
  return response.json().catch(throwCutOff);
}

/** @param {object} body */
function describePost(body) {
  return { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
}

/**
 * It has no timeout, because a change may still succeed, and the server limits the time of queries.
 * @param {string} path
 * @param {object} body
 * @param {Params} params
 */
export async function post(path, body, params = {}) {
  const response = await send(path, params, describePost(body));
  return response.json().catch(throwCutOff);
}

/**
 * Make a change that the user has asked for.
 * @param {string} action
 * @param {object} body
 */
export function submit(action, body) {
  return whileLoading(post(`do/${action}`, body));
}

/**
 * Save the answer to a POST under the name that the server gives it, and return that name.
 * @param {string} path
 * @param {object} body
 * @param {Params} params
 */
export async function download(path, body, params) {
  return saveAttachment(await whileLoading(send(path, { ...params, spreadsheet: 1 }, describePost(body))), path);
}

/**
 * Save the answer to a GET under the name that the server gives it. A plain link could not show an error.
 * Return the server's note on what the file lacks, which may be empty.
 * @param {string} path
 * @param {Params} params
 */
export async function downloadAttachment(path, params) {
  const response = await whileLoading(send(path, params, {}));
  await saveAttachment(response, path);
  return response.headers.get("edgewater-note") ?? "";
}

/**
 * @param {Response} response
 * @param {string} defaultName
 */
async function saveAttachment(response, defaultName) {
  const disposition = response.headers.get("content-disposition") ?? "";
  const [, fileName = defaultName] = /filename="?([^";]+)/.exec(disposition) ?? [];
  saveFile(fileName, await whileLoading(response.blob().catch(throwCutOff)));
  return fileName;
}

/**
 * @param {string} fileName
 * @param {Blob} content
 */
export function saveFile(fileName, content) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(content);
  link.download = fileName;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), DOWNLOAD_KEPT_MS);
}

/**
 * Wait for some time, and then until the page is visible. A hidden tab puts no load on the server.
 * @param {number} seconds
 */
export async function pause(seconds) {
  await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}
