// The stack's status and the signed-in user, which every page follows.
//
// The status is polled. An event stream would take one of a browser's six connections for each open window.

import { get, pause, toApiError, whileLoading } from "./api.js";
import { isLimited } from "./audience.js";
import { clearFailure, reportFailure } from "./messages.js";
import { formatDuration } from "./numbers.js";
import { Store, useStore } from "./store.js";
import { now, RECENT_S, synchronizeClock } from "./time.js";

const POLL_S = 2;
const TIMEOUT_S = 8;
const OFFLINE_AFTER_S = 8;
const STATUS_AGE_MAX_S = 20;
const PAGES_WITH_RESULTS = ["index", "jobs", "ask"];

/**
 * @typedef {object} Status
 * @property {Api.Overview | Api.EmptyOverview | null} overview The last one that arrived.
 * @property {boolean} isOffline Whether the console has stopped answering.
 */

export const status = new Store(/** @type {Status} */ ({ overview: null, isOffline: false }));
/** Whether a job that is behind makes the whole page "Not live". A dashboard marks only that job's panels. */
const showsJobResults = PAGES_WITH_RESULTS.includes(document.body.dataset.page ?? "");
const user = new Store(/** @type {Api.User | null} */ (null));

export async function followStatus() {
  for (;;) {
    try {
      /** @type {Api.Overview | Api.EmptyOverview} */
      const overview = await get("overview", {}, TIMEOUT_S);
      synchronizeClock(overview.served_at);
      status.set({ overview, isOffline: false });
    } catch {
      const { overview } = status.value;
      status.set({ overview, isOffline: !overview || now() - overview.served_at > OFFLINE_AFTER_S });
    }
    await pause(POLL_S);
  }
}

export async function loadUser() {
  while (!user.value) {
    try {
      user.set(await whileLoading(get("me")));
      clearFailure(user);
    } catch (error) {
      reportFailure(user, "Your role is not known, so nothing can be changed.", toApiError(error).message);
      await pause(POLL_S);
    }
  }
}

export function useUser() {
  return useStore(user);
}

export function useIsEditor() {
  return useUser()?.role === "change";
}

/** Return the overview, or null if none has arrived or the directory has no stack. */
export function useOverview() {
  const { overview } = useStore(status);
  return overview && "needs" in overview ? overview : null;
}

/**
 * Return a sentence for each reason why no device's data is current.
 * @param {Api.Overview | Api.EmptyOverview} overview
 */
export function listPipelineDelays(overview) {
  const statusAge = overview.served_at - overview.at;
  if (statusAge > STATUS_AGE_MAX_S) {
    return [`The console has not read the state of the services for ${formatDuration(statusAge)}.`];
  }
  return overview.delays
    .filter((delay) => !delay.device && (showsJobResults || !delay.only_results))
    .map((delay) => describeDelay("Data", delay, overview.at));
}

/**
 * @param {string} subject
 * @param {Api.Delay} delay
 * @param {number} at
 */
export function describeDelay(subject, { text, since }, at) {
  const duration = since ? ` for ${formatDuration(Math.max(1, Math.round(at - since)))}` : "";
  return `${subject} has been delayed${duration}: ${text}.`;
}

/**
 * Return a sentence for each of the devices whose data is not current.
 * @param {Api.Overview | Api.EmptyOverview} overview
 * @param {{ device: string, label: string, ageS: number }[]} shown The values on the page.
 */
export function listDeviceDelays(overview, shown) {
  return overview.delays.flatMap(({ device, text, since }) => {
    const own = shown.filter((value) => value.device === device);
    if (!own.length) {
      return [];
    }
    if (since) {
      return [`${own[0].label} ${text}; it was last seen ${formatDuration(Math.max(1, overview.at - since))} ago.`];
    }
    const ageS = Math.max(...own.map((value) => value.ageS));
    return ageS >= RECENT_S ? [`${own[0].label} ${text}; its values are up to ${formatDuration(ageS)} old.`] : [];
  });
}

/** Return what can be said when no alarm is open. It reassures only if rules are being checked against new data. */
export function useNoAlarmText() {
  const { overview, isOffline } = useStore(status);
  if (!overview || isOffline || listPipelineDelays(overview).length) {
    return { text: "Alarms are not being checked against current data", level: "warn" };
  }
  if (isLimited) {
    // Whether a rule watches these devices is not known.
    return { text: "No alarm is open", level: "idle" };
  }
  const hasRules = "alarm_rules" in overview && overview.alarm_rules > 0;
  if (hasRules && overview.delays.some((delay) => delay.only_results)) {
    return { text: "No alarm is open, but a job's results are delayed", level: "warn" };
  }
  return hasRules ? { text: "No alarm is open", level: "well" } : { text: "No alarm rule is defined", level: "idle" };
}
