// Hooks for loading data and for listening to the window.

import { pause, toApiError, whileLoading } from "./api.js";
import { clearFailure, NOT_UPDATED, reportFailure } from "./messages.js";
import { useLayoutEffect, useRef, useState } from "./preact.js";
import { Store, useStore } from "./store.js";
import { now } from "./time.js";

/** @import { ApiError } from "./api.js" */

const RETRY_S = 10;
const SLOW_PAUSE_MAX_S = 20;

const ticks = new Store(0);
setInterval(() => ticks.set(ticks.value + 1), 1000);

/** Return the server's time, and render the component again every second. */
export function useNow() {
  useStore(ticks);
  return now();
}

/**
 * Return a reference to the newest `value`, for callbacks that outlive a render.
 * @template T
 * @param {T} value
 */
export function useLatest(value) {
  const latest = useRef(value);
  latest.current = value;
  return latest;
}

/**
 * @template {keyof WindowEventMap} Type
 * @param {Type} type
 * @param {(event: WindowEventMap[Type]) => void} listener
 */
export function useWindowEvent(type, listener) {
  const latest = useLatest(listener);
  useLayoutEffect(() => {
    const listening = new AbortController();
    addEventListener(type, (event) => latest.current(event), { signal: listening.signal });
    return () => listening.abort();
  }, [type]);
}

/** @param {string | undefined} title */
export function usePageTitle(title) {
  useLayoutEffect(() => {
    if (title) {
      document.title = `${title} - Edgewater`;
    }
  }, [title]);
}

/**
 * @param {string} name
 * @param {boolean} isSet
 */
export function useBodyClass(name, isSet) {
  useLayoutEffect(() => {
    document.body.classList.toggle(name, isSet);
    return () => document.body.classList.remove(name);
  }, [name, isSet]);
}

/**
 * @template T
 * @typedef {object} Loaded
 * @property {T | undefined} data The last answer. It stays while one for other dependencies is on its way.
 * @property {ApiError | undefined} error Why there is no answer for the present dependencies.
 * @property {() => void} reload
 */

/**
 * Call `load` whenever `dependencies` change, and again `refreshS` after each answer. A failure is retried. If a
 * refresh or a reload fails, the old answer stays, and the page says so under `staleTitle`.
 * @template T
 * @param {(() => Promise<T>) | null} load Nothing is loaded while it is null.
 * @param {unknown[]} dependencies
 * @param {{ refreshS?: number, staleTitle?: string }} options
 * @returns {Loaded<T>}
 */
export function useRequest(load, dependencies, { refreshS, staleTitle = NOT_UPDATED } = {}) {
  const [state, setState] = useState(/** @type {{ data?: T, error?: ApiError }} */ ({}));
  const [reloads, setReloads] = useState(0);
  const latestLoad = useLatest(load);

  const hasAnswer = useRef(false);
  useLayoutEffect(() => {
    hasAnswer.current = false;
  }, [...dependencies, load === null]);

  /** @param {AbortSignal} signal */
  async function follow(signal) {
    for (let isQuiet = false; latestLoad.current && !signal.aborted; isQuiet = true) {
      const startedMs = performance.now();
      const outcome = await settle(whileLoading(latestLoad.current(), { isQuiet }));
      const tookS = (performance.now() - startedMs) / 1000;
      if (signal.aborted) {
        return;
      }
      if (outcome.error && hasAnswer.current) {
        reportFailure(signal, staleTitle, outcome.error.message);
      } else {
        hasAnswer.current = !outcome.error;
        clearFailure(signal);
        setState(outcome);
      }
      if (!outcome.error && !refreshS) {
        return;
      }
      await pause(choosePause(refreshS, outcome.error, tookS));
    }
  }

  useLayoutEffect(() => {
    const following = new AbortController();
    follow(following.signal);
    return () => {
      following.abort();
      clearFailure(following.signal);
    };
  }, [...dependencies, reloads, load === null]);

  return { data: state.data, error: state.error, reload: () => setReloads((count) => count + 1) };
}

/**
 * @param {number | undefined} refreshS
 * @param {ApiError | undefined} error
 * @param {number} tookS A slow answer, such as the state of 100,000 devices, must not keep its server busy.
 */
function choosePause(refreshS, error, tookS) {
  const usualS = refreshS ?? RETRY_S;
  return error ? Math.min(usualS, RETRY_S) : Math.max(usualS, Math.min(4 * tookS, SLOW_PAUSE_MAX_S));
}

/**
 * @template T
 * @param {Promise<T>} promise
 * @returns {Promise<{ data?: T, error?: ApiError }>}
 */
export async function settle(promise) {
  try {
    return { data: await promise };
  } catch (error) {
    return { error: toApiError(error) };
  }
}
