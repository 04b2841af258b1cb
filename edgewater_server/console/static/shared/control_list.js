// The project's controls: what the device reports, what is wanted, and the buttons that change it.
//
// A page that is out of date sends nothing but Off. The alarm service checks that again.

import { get, pause, post } from "./api.js";
import { settle, useNow } from "./hooks.js";
import { describeFailedChange, isUnanswered } from "./messages.js";
import { html, useLayoutEffect, useRef, useState } from "./preact.js";
import { loadStyles } from "./styles.js";
import { mark, safeText } from "./text.js";
import { formatMoment, now, zone } from "./time.js";
import { Button, GuardedButton, handleValue } from "./widgets.js";

/** @import { ApiError } from "./api.js" */
/** @typedef {{ answer: Api.Controls, wallMs: number, steadyMs: number }} Shown The times are those of the request. */
/**
 * @typedef {object} Verdict
 * @property {string} level
 * @property {string} text
 * @property {number} at
 * @property {boolean} [isUncertain] Whether it is not known what became of the request.
 * @property {boolean} [isUnanswered] Whether that is because the console did not answer.
 */

const REFRESH_S = 2;
/** The service refuses an age of 15 s, and the request needs some time to get there. */
const FRESH_S = 10;
const ACCEPTED_SHOWN_S = 10;
const OUT_OF_DATE = "This tap was not sent.";

await loadStyles(new URL("../styles/control_list.css", import.meta.url));

/**
 * A phone's steady clock stops while it sleeps, and its wall clock can be set back, so both must agree.
 * @param {Shown} shown
 */
function isRecent({ wallMs, steadyMs }) {
  return Math.max(Date.now() - wallMs, performance.now() - steadyMs) < FRESH_S * 1000;
}

/**
 * Follow the state of the targets. `refresh` resolves when a newer state has arrived or failed to.
 * @param {Api.ControlTarget[]} targets
 */
function useControls(targets) {
  const [state, setState] = useState(/** @type {{ shown?: Shown, error?: ApiError }} */ ({}));
  const newestMs = useRef(0);
  const devices = new Set(targets.map(({ device }) => device));
  const params = [["zone", zone], ...[...devices].map((device) => ["device", device])];

  async function refresh() {
    const times = { wallMs: Date.now(), steadyMs: performance.now() };
    const { data: answer, error } = await settle(get("controls", params, FRESH_S));
    if (times.steadyMs >= newestMs.current) {
      newestMs.current = times.steadyMs;
      setState(({ shown }) => (error ? { shown, error } : { shown: { answer, ...times } }));
    }
  }

  useLayoutEffect(() => {
    const following = new AbortController();
    (async () => {
      while (!following.signal.aborted) {
        await refresh();
        await pause(REFRESH_S);
      }
    })();
    return () => following.abort();
  }, [JSON.stringify(params)]);
  return { ...state, refresh };
}

/**
 * Send a request, and return its verdict in words.
 * @param {Api.Control} control
 * @param {string | number} value
 * @param {number} shownAt
 */
async function sendRequest({ control, device, revision }, value, shownAt) {
  // crypto.randomUUID() is missing behind a proxy without TLS.
  const id = [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  /** @type {{ data?: Api.ControlVerdict, error?: ApiError }} */
  const { data, error } = await settle(post("do/control", { id, control, device, value, revision, shown_at: shownAt }));
  if (error) {
    if (error.status >= 400 && error.status < 500) {
      return { level: "bad", text: `Refused: ${error.message}` };
    }
    const text = `It is not known whether this arrived. ${describeFailedChange(error)}`;
    return { level: "bad", text, isUncertain: true, isUnanswered: isUnanswered(error) };
  }
  if (data?.verdict === "accepted") {
    return { level: "well", text: "Accepted." };
  }
  return { level: "warn", text: "The server did not answer this request. Try again.", isUncertain: true };
}

/**
 * @param {Verdict} verdict
 * @param {Api.Control} control
 * @param {number} nowS
 */
function showVerdict({ level, text, at }, control, nowS) {
  if (level === "well" && nowS - at >= ACCEPTED_SHOWN_S) {
    return null;
  }
  if (level === "well" && control.is_offline) {
    return [mark("warn"), "Accepted, but the device is offline."];
  }
  return [mark(level), safeText(text)];
}

/** @param {{ control: Api.Control, isPossible: boolean, onSet: (value: number) => void }} props */
function NumberField({ control, isPossible, onSet }) {
  const [text, setText] = useState("");
  const field = useRef(/** @type {HTMLInputElement | null} */ (null));
  const [low, high] = control.range ?? [];
  const set = () => field.current?.reportValidity() && onSet(Number(text));
  return html`
    <input
      type="number"
      step="any"
      required
      min=${low}
      max=${high}
      placeholder="${low} to ${high}"
      aria-label="New value of ${control.control}"
      ref=${field}
      onInput=${handleValue(setText)}
      onKeyDown=${(/** @type {KeyboardEvent} */ { key }) => key === "Enter" && isPossible && set()}
    />
    <${GuardedButton} isPossible=${isPossible} onClick=${set}>Set<//>
  `;
}

/**
 * @param {{ control: Api.Control, label?: string, shown: Shown, isLost: boolean, refresh: () => Promise<void> }} props
 */
function Actuator({ control, label, shown, isLost, refresh }) {
  const nowS = useNow();
  const [verdict, setVerdict] = useState(/** @type {Verdict | null} */ (null));
  // A reference, because the second tap of a double tap can come before the next render.
  const taps = useRef({ count: 0, pending: 0 }).current;
  const isCurrent = () => !isLost && isRecent(shown);
  const tapped = useRef({ value: /** @type {string | number} */ (""), revision: 0 });

  // Once the server operates its controls again, the state shows what became of a request without an answer.
  useLayoutEffect(() => {
    if (!verdict?.isUncertain || !isCurrent() || !shown.answer.is_operated) {
      return;
    }
    if (control.chosen === tapped.current.value && control.revision !== tapped.current.revision) {
      setVerdict(null);
    } else if (verdict.isUnanswered) {
      const text = `Your tap at ${formatMoment(verdict.at)} got no answer, and has had no effect. Try again.`;
      setVerdict({ ...verdict, level: "warn", text });
    }
  }, [shown]);

  async function choose(/** @type {string | number} */ value) {
    if (value !== "off" && taps.pending) {
      return;
    }
    if (value !== "off" && !isCurrent()) {
      setVerdict({ level: "bad", text: OUT_OF_DATE, at: nowS });
      return;
    }
    const tap = ++taps.count;
    taps.pending++;
    tapped.current = { value, revision: control.revision };
    setVerdict({ level: "busy", text: "Sending…", at: nowS });
    const outcome = await sendRequest(control, value, shown.answer.served_at);
    await refresh();
    taps.pending--;
    setVerdict((newer) => (tap === taps.count ? { ...outcome, at: now() } : newer && { ...newer }));
  }

  const isPossible = isCurrent() && !taps.pending;
  const button = (/** @type {string} */ value, /** @type {string} */ text) => {
    const props = { "aria-pressed": control.chosen === value, "data-value": value, onClick: () => choose(value) };
    return value === "off"
      ? html`<${Button} ...${props}>${text}<//>`
      : html`<${GuardedButton} isPossible=${isPossible} ...${props}>${text}<//>`;
  };
  const buttons = [
    control.range
      ? html`<${NumberField} control=${control} isPossible=${isPossible} onSet=${choose} />`
      : [button("on", "On"), button("off", "Off")],
    button("auto", "Auto"),
  ];
  const noteLevel = control.is_silent ? "warn" : "soft";
  const staleNote = control.may_use && !control.range ? "Only Off can be sent." : "";
  return html`
    <li class="actuator ${isCurrent() && shown.answer.is_operated ? "" : "outdated"}" data-control=${control.control}>
      <h3>${safeText(control.control)} ${label && html`<span class="soft">${safeText(label)}</span>`}</h3>
      <p class="reported">
        <b>${safeText(control.headline)}</b> <span class=${noteLevel}>${control.headline_note}</span>
      </p>
      <p class="state">${control.needs_attention && mark("warn")}${safeText(control.explanation)}</p>
      ${control.function_error && html`<p class="function-error">${mark("bad")}${safeText(control.function_error)}</p>`}
      ${
        control.may_use
          ? html`<div class="buttons" role="group" aria-label="${control.control} ${label ?? ""}">${buttons}</div>`
          : html`<p class="soft">Your account may not change this.</p>`
      }
      ${!isCurrent() && html`<p class="stale warn">${mark("warn")}This is out of date. ${staleNote}</p>`}
      <p class="verdict" role="status">${verdict && showVerdict(verdict, control, nowS)}</p>
    </li>
  `;
}

/** @param {{ targets: Api.ControlTarget[] }} props */
export function ControlList({ targets }) {
  const { shown, error, refresh } = useControls(targets);
  if (!shown) {
    return html`<p class=${error ? "bad" : "soft"}>${error?.message ?? "Loading…"}</p>`;
  }
  const items = targets.map(({ control: name, device, label }) => {
    const control = shown.answer.controls.find((item) => item.control === name && item.device === device);
    const props = { control, label, shown, isLost: Boolean(error), refresh };
    return control && html`<${Actuator} key="${name} ${device}" ...${props} />`;
  });
  const stopped = html`<p class="warn">${mark("warn")}The server is not operating its controls now.</p>`;
  return html`${!shown.answer.is_operated && stopped}<ul class="control-list">${items}</ul>`;
}
