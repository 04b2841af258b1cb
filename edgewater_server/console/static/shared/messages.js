// Messages that belong to the whole page: failures at its top, and short confirmations.

import { ApiError } from "./api.js";
import { Store } from "./store.js";
import { formatMoment, now } from "./time.js";

const TOAST_MS = 4000;
const TOAST_WITH_COMMAND_MS = 10_000;

export const NOT_UPDATED = "This page could not be updated, and shows older data.";

/** The failures by their source, which is any value that identifies one. */
export const failures = new Store(/** @type {Map<unknown, { title: string, message: string }>} */ (new Map()));

export const toast = new Store(/** @type {{ text: string, command?: string } | null} */ (null));

/** @type {ReturnType<typeof setTimeout> | undefined} */
let toastTimer;

/**
 * Show a failure until `clearFailure` is called with the same source.
 * @param {unknown} source
 * @param {string} title
 * @param {string} message
 */
export function reportFailure(source, title, message) {
  failures.set(new Map(failures.value).set(source, { title, message }));
}

/** @param {unknown} source */
export function clearFailure(source) {
  if (failures.value.has(source)) {
    failures.set(new Map([...failures.value].filter(([other]) => other !== source)));
  }
}

/**
 * Whether a request got no answer, or only that of a proxy.
 * @param {unknown} error
 */
export function isUnanswered(error) {
  return error instanceof ApiError && [0, 502, 504].includes(error.status);
}

/**
 * Say why a change has just failed. The text stays on the page, so it must remain true when the console is back.
 * @param {unknown} error
 */
export function describeFailedChange(error) {
  if (isUnanswered(error)) {
    return `The console did not answer at ${formatMoment(now())}.`;
  }
  return error instanceof Error ? error.message : String(error);
}

/**
 * Run a change, and show its failure under `title` until the next attempt succeeds.
 * @param {string} title
 * @param {string} unansweredTitle The title if the answer is lost, in which case the change may have been made.
 * @param {() => Promise<void>} change
 */
export async function attempt(title, unansweredTitle, change) {
  try {
    await change();
    clearFailure(title);
  } catch (error) {
    reportFailure(title, isUnanswered(error) ? unansweredTitle : title, describeFailedChange(error));
  }
}

/**
 * @param {string} text
 * @param {string} [command] The shell command that does the same.
 */
export function showToast(text, command) {
  toast.set({ text, command });
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => toast.set(null), command ? TOAST_WITH_COMMAND_MS : TOAST_MS);
}

/** @param {string} text */
export async function copyText(text) {
  try {
    await navigator.clipboard.writeText(text);
    showToast("Copied");
  } catch {
    showToast("The browser does not allow copying here. Select the text, and press Ctrl-C.");
  }
}
