// The buttons of an alarm, and the dialogs that mute it, close it or change its note.

import { submit } from "../../shared/api.js";
import { quoteForShell, withDirectory } from "../../shared/commands.js";
import { settle } from "../../shared/hooks.js";
import { attempt, describeFailedChange, showToast } from "../../shared/messages.js";
import { html, useState } from "../../shared/preact.js";
import { alarmText } from "../../shared/text.js";
import { Button, Choice, Dialog, ErrorNotice, handleSubmit, handleValue } from "../../shared/widgets.js";
import { describeNote, isMuted, MUTE_EFFECT } from "./history.js";

/** @typedef {keyof typeof DIALOGS} DialogName */
/** @typedef {{ alarm: Api.Alarm, onChanged: () => void, onClose: () => void }} DialogProps */

const NOTE_CHARACTERS_MAX = 1000;
const DURATIONS = [
  ["1h", "1 hour"],
  ["8h", "8 hours"],
  ["1d", "1 day"],
  ["7d", "1 week"],
];

export const DIALOGS = { mute: MuteDialog, note: NoteDialog, close: CloseDialog };

/** @param {Api.Alarm} alarm */
async function acknowledge({ alarm }) {
  await submit("confirm", { alarm });
  showToast("Acknowledged", withDirectory(`edgewater alarms ack ${alarm}`));
}

/**
 * @param {Api.Alarm} alarm
 * @param {string} duration
 */
async function mute({ alarm }, duration) {
  await submit("mute", { alarm, duration });
  const command = withDirectory(`edgewater alarms mute ${alarm} --for ${quoteForShell(duration)}`);
  showToast(/[1-9]/.test(duration) ? `Muted for ${duration}` : "Unmuted", command);
}

/**
 * A dialog that stays open until its change is stored, and keeps what was typed if that fails.
 * @param {DialogProps & { title: string, action: string, change: () => Promise<void>, children: Children }} props
 */
function ChangeDialog({ alarm, title, action, change, onChanged, onClose, children }) {
  const [isSaving, setSaving] = useState(false);
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));
  const save = handleSubmit(async () => {
    if (isSaving) {
      return;
    }
    setSaving(true);
    const outcome = await settle(change());
    setSaving(false);
    setError(outcome.error && new Error(describeFailedChange(outcome.error)));
    onChanged();
    if (!outcome.error) {
      onClose();
    }
  });
  return html`
    <${Dialog} id="change-alarm" class="sheet" aria-label=${title} onClose=${onClose}>
      <form class="fields" onSubmit=${save}>
        <h2>${title}</h2>
        <p>${alarmText(alarm)}</p>
        ${children}
        <${ErrorNotice} error=${error} />
        <div class="bar">
          <${Button} class="end" onClick=${onClose}>Cancel<//>
          <button class="main" aria-disabled=${isSaving}>${action}</button>
        </div>
      </form>
    <//>
  `;
}

/** @param {DialogProps} props */
function MuteDialog(props) {
  const { alarm } = props;
  const [duration, setDuration] = useState("1h");
  const change = () => mute(alarm, duration.trim());
  return html`
    <${ChangeDialog} ...${props} title="Mute alarm ${alarm.alarm}" action="Mute" change=${change}>
      <label class="field">
        <span>For how long from now, such as 1h30m or 3d</span>
        <input name="duration" required value=${duration} onInput=${handleValue(setDuration)} />
      </label>
      <div class="field">
        <${Choice} label="Usual durations" options=${DURATIONS} chosen=${duration} onChoose=${setDuration} />
      </div>
      <p class="soft">
        ${MUTE_EFFECT} The mute also covers this alarm if it ends and returns. What waits is sent when the mute ends.
      </p>
    <//>
  `;
}

/** @param {DialogProps} props */
function NoteDialog(props) {
  const { alarm } = props;
  const stored = alarm.note ?? "";
  const [first] = useState(stored);
  const [note, setNote] = useState(stored);
  const change = async () => {
    await submit("note", { alarm: alarm.alarm, note: note.trim(), seen_note: stored });
    showToast(note.trim() ? "The note is saved" : "The note is removed");
  };
  const warning = html`
    <div class="notice warn" role="status">
      <p>The note has changed meanwhile, and saving replaces it.</p>
      <p>${describeNote(alarm) || "It was removed."}</p>
    </div>
  `;
  return html`
    <${ChangeDialog} ...${props} title="Note on alarm ${alarm.alarm}" action="Save" change=${change}>
      <label class="field">
        <span>A note for your colleagues. Limited viewers do not see it.</span>
        <input name="note" maxlength=${NOTE_CHARACTERS_MAX} value=${note} onInput=${handleValue(setNote)} />
      </label>
      ${stored !== first && warning}
    <//>
  `;
}

/** @param {DialogProps} props */
function CloseDialog(props) {
  const { alarm } = props.alarm;
  const change = async () => {
    await submit("close", { alarm });
    showToast("Closed until its condition returns", withDirectory(`edgewater alarms close ${alarm}`));
  };
  return html`
    <${ChangeDialog} ...${props} title="Close alarm ${alarm}?" action="Close the alarm" change=${change}>
      <p class="soft">
        It ends although its condition may still hold, and its receivers are told that it is over. It returns only after
        the condition has been false. This cannot be undone.
      </p>
    <//>
  `;
}

/** @param {{ alarm: Api.Alarm, onChanged: () => void, onAsk: (name: DialogName) => void }} props */
export function Actions({ alarm, onChanged, onAsk }) {
  const run = (/** @type {() => Promise<void>} */ change) =>
    attempt("The alarm was not changed.", "The alarm may not have been changed.", () => change().then(onChanged));
  const button = (/** @type {string} */ label, /** @type {() => void} */ onClick) =>
    html`<${Button} class="plain" aria-label="${label} alarm ${alarm.alarm}" onClick=${onClick}>${label}<//>`;
  const isOpen = alarm.state === "raised";
  return html`
    <span class="bar">
      ${isOpen && !alarm.confirmed_by && button("Acknowledge", () => run(() => acknowledge(alarm)))}
      ${isMuted(alarm) && button("Unmute", () => run(() => mute(alarm, "0s")))}
      ${(isOpen || isMuted(alarm)) && button("Mute", () => onAsk("mute"))}
      ${button("Note", () => onAsk("note"))}
      ${isOpen && button("Close", () => onAsk("close"))}
    </span>
  `;
}

/**
 * Drop the second click of a double click. The first may have moved another alarm, or a dialog, under the pointer.
 * @param {MouseEvent} event
 */
export function ignoreRepeatedClick(event) {
  if (event.detail > 1) {
    event.preventDefault();
    event.stopPropagation();
  }
}
