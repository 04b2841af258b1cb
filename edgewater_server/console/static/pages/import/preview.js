// The preview of an uploaded file, and the questions about it.

import { Command, quoteForShell } from "../../shared/commands.js";
import { countOf, formatFixed } from "../../shared/numbers.js";
import { html, useLayoutEffect, useState } from "../../shared/preact.js";
import { Table } from "../../shared/table.js";
import { joinWith, onPhone, safeText, soft } from "../../shared/text.js";
import { formatDate, formatMinute, zone } from "../../shared/time.js";
import { Button, handleSubmit, handleValue } from "../../shared/widgets.js";
import { Answers, capitalize, inPageWords, MoreOptions } from "./options.js";

/** @import { Column } from "../../shared/table.js" */

/**
 * @typedef {object} Actions
 * @property {(options: Api.FileOptions) => void} setOptions Runs the preview again with more options.
 * @property {(device: string, overlap?: string) => void} startImport
 * @property {boolean} isChanging Whether a request is on its way, so that the preview may be out of date.
 * @property {boolean} isRefused Whether the last request has failed.
 */
/** @typedef {{ file: Api.Upload, preview: Api.FilePreview, actions: Actions }} PreviewProps */

const FIXED_MEANINGS = new Map([
  ["time", "time"],
  ["name", "name of a reading"],
  ["value", "its value"],
]);
const IMPORTED_MEANINGS = ["reading", "text"];
const MEANINGS = [...IMPORTED_MEANINGS, "device", "left out"];

/** @param {number} at */
function formatTime(at) {
  return `${formatDate(at)}, ${formatMinute(at)}`;
}

/** @param {Api.FilePreview} preview */
export function describeRows({ rows, first_at: first, last_at: last }) {
  const end = formatDate(first) === formatDate(last) ? formatMinute(last) : formatTime(last);
  return `${countOf(rows, "row")}, ${formatTime(first)} to ${end}`;
}

/** @param {{ subject: string, text: string, children: Children }} props */
function Question({ subject, text, children }) {
  return html`
    <div class="notice warn">
      <p><strong>${safeText(capitalize(inPageWords(subject)))}</strong></p>
      <p>${text}</p>
      <ul class="ways">${children}</ul>
    </div>
  `;
}

/** @param {{ answer: Api.FormatAnswer, actions: Actions }} props */
function FormatAnswer({ answer: { field, value, meaning, several, rows }, actions }) {
  const choose = (/** @type {string} */ text) => actions.setOptions({ [field]: several ? text.split("\n") : text });
  if (!value) {
    return html`
      <form class="bar" onSubmit=${handleSubmit(({ answer }) => choose(answer.trim()))}>
        <label>${safeText(inPageWords(meaning))} <input name="answer" required autocomplete="off" /></label>
        <button>Use this</button>
      </form>
    `;
  }
  return html`
    <${Button} onClick=${() => choose(value)}>${safeText(meaning || value.replace("\n", " and "))}<//>
    <ul class="soft small">${rows.map((row) => html`<li>${joinWith(", ", row.map(safeText))}</li>`)}</ul>
  `;
}

/** @param {{ question: Api.Question<Api.FormatAnswer>, actions: Actions }} props */
export function FormatQuestion({ question: { subject, answers }, actions }) {
  const isTableChoice = answers.some((answer) => answer.selects_table);
  const text = isTableChoice
    ? "Which one should be imported?"
    : "This cannot be detected from the file. Which is correct?";
  return html`
    <${Question} subject=${subject} text=${text}>
      ${answers.map((answer) => html`<li><${FormatAnswer} answer=${answer} actions=${actions} /></li>`)}
    <//>
  `;
}

/** @param {{ question: NonNullable<Api.Upload["overlap"]>, onAnswer: (value: string) => void }} props */
function OverlapQuestion({ question: { subject, answers }, onAnswer }) {
  const items = answers.map(
    ({ value, meaning }) => html`<li><${Button} onClick=${() => onAnswer(value)}>${capitalize(meaning)}<//></li>`,
  );
  return html`<${Question} subject=${subject} text="Nothing has been imported. What should happen?">${items}<//>`;
}

/** @param {PreviewProps} props */
function ZoneInput({ file, preview, actions }) {
  const zones = [...new Set([preview.zone, "UTC", zone, ...Intl.supportedValuesOf("timeZone")])];
  const setZone = handleValue((timezone) => actions.setOptions({ timezone }));
  return html`
    <label>
      Time zone, not in the file
      <select name="zone" value=${file.options.timezone || preview.zone} onChange=${setZone}>
        ${zones.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
    </label>
  `;
}

/**
 * Return the label of the button that imports, if there is anything to do, and a sentence about the earlier import.
 * @param {Api.FilePreview} preview
 * @param {Api.FilePreview["earlier"]} earlier
 */
function describeWork({ rows }, earlier) {
  if (!earlier) {
    return { label: `Import ${countOf(rows, "row")}` };
  }
  if (earlier.state === "unfinished") {
    return { label: "Finish the import", note: `Import ${earlier.id} of this file has not finished.` };
  }
  if (earlier.state === "grown") {
    const label = rows > earlier.rows ? `Import ${countOf(rows - earlier.rows, "new row")}` : "Import the changes";
    return { label, note: `Import ${earlier.id} has the first ${countOf(earlier.rows, "row")} of this file.` };
  }
  const label = earlier.overlaps_live ? "Add readings that were deleted since" : null;
  return { label, note: `Nothing new: import ${earlier.id} has all rows of this file.` };
}

/** @param {{ preview: Api.FilePreview }} props */
function UnreadableLines({ preview }) {
  const { count, rows, lines } = preview.unreadable;
  if (!count) {
    return null;
  }
  const subject = countOf(count, "line cannot be read and goes", "lines cannot be read and go");
  return html`
    <p>${subject} to the dead letters${rows < preview.rows && `, of the first ${formatFixed(rows)}`}:</p>
    <ul class="soft small">
      ${lines.map(({ line, reason }) => html`<li>line ${formatFixed(line)}: ${safeText(inPageWords(reason))}</li>`)}
      ${count > lines.length && html`<li>and ${formatFixed(count - lines.length)} more</li>`}
    </ul>
  `;
}

/** @param {Api.FileColumn} column */
function importedValue({ lands, meaning, unit }) {
  if (lands == null) {
    return soft("nothing");
  }
  if (typeof lands === "string") {
    return safeText(lands);
  }
  return meaning === "time" ? formatTime(lands) : safeText(`${lands} ${unit}`);
}

/**
 * Return the options that give a column another meaning, or null if no reading would be left.
 * @param {Api.FileColumn} column
 * @param {string} meaning
 * @param {PreviewProps} props
 */
function buildMeaningOptions(column, meaning, { file, preview }) {
  const others = preview.columns
    .filter((other) => IMPORTED_MEANINGS.includes(other.meaning) && other !== column)
    .map(({ name }) => name);
  /** @type {Api.FileOptions} */
  const options = {};
  if (meaning === "device" || column.meaning === "device") {
    options.device_column = meaning === "device" ? column.name : "";
  }
  if (meaning === "left out" || file.options.columns.length) {
    options.columns = IMPORTED_MEANINGS.includes(meaning) ? [...others, column.name] : others;
  }
  if (options.columns?.length === 0) {
    return null; // An empty list would stand for all columns.
  }
  if (meaning === "text" || column.meaning === "text") {
    const texts = [...file.options.texts].filter((name) => name !== column.name);
    options.texts = meaning === "text" ? [...texts, column.name] : texts;
  }
  return options;
}

/** @param {PreviewProps} props */
function Columns(props) {
  const [refusal, setRefusal] = useState(/** @type {{ name: string } | null} */ (null));
  const meaningSelect = (/** @type {Api.FileColumn} */ column) => {
    const setMeaning = handleValue((meaning) => {
      const options = buildMeaningOptions(column, meaning, props);
      setRefusal(options ? null : { name: column.name });
      if (options) {
        props.actions.setOptions(options);
      }
    });
    return html`
      <select aria-label="${column.name} is read as" value=${column.meaning} onChange=${setMeaning}>
        ${MEANINGS.map((meaning) => html`<option value=${meaning}>${meaning}</option>`)}
      </select>
    `;
  };
  /** @type {Column<Api.FileColumn>[]} */
  const columns = [
    { heading: "In the file", slot: "top-left", cell: (column) => safeText(column.name) },
    {
      heading: "First value",
      slot: "bottom-left",
      cell: (column) => soft([safeText(column.first || "none"), onPhone([" imported as ", importedValue(column)])]),
    },
    {
      heading: "Read as",
      slot: "beside",
      cell: (column) => FIXED_MEANINGS.get(column.meaning) ?? meaningSelect(column),
    },
    { heading: "Imported as", cell: importedValue },
  ];
  const message = [safeText(refusal?.name), " is the only reading that is left, and an import needs at least one."];
  return html`
    <${Table} label="Columns" columns=${columns} rows=${props.preview.columns} />
    ${refusal && html`<div class="notice warn" role="alert"><p>${message}</p></div>`}
  `;
}

/**
 * @param {Api.Upload} file
 * @param {Actions} actions
 */
function isPreviewUpdating(file, actions) {
  return file.state === "reading" || actions.isChanging;
}

/**
 * Leaving an option's field for the Import button updates the preview. The click counts once that has succeeded.
 * @param {PreviewProps} props
 * @param {boolean} hasWork Whether there is anything to import.
 * @param {() => void} startImport
 */
function useImportClick({ file, actions }, hasWork, startImport) {
  const isUpdating = isPreviewUpdating(file, actions);
  const [isWaiting, setWaiting] = useState(false);
  useLayoutEffect(() => {
    if (isWaiting && !isUpdating) {
      setWaiting(false);
      if (hasWork && file.state === "read" && !actions.isRefused) {
        startImport();
      }
    }
  }, [isWaiting, isUpdating]);
  return {
    submit: () => (isUpdating ? setWaiting(true) : startImport()),
    status: isWaiting ? "The import starts once the preview is updated" : "Updating the preview",
  };
}

/** @param {PreviewProps & { typedDevice: string | null, onDevice: (text: string) => void }} props */
export function Preview(props) {
  const { file, preview, actions, typedDevice, onDevice } = props;
  const shownDevice = typedDevice ?? (file.device || preview.device || "");
  const device = preview.device == null ? "" : shownDevice.trim();
  const isDeviceChanged = device !== (preview.device ?? "");
  const deviceInput = html`
    <label>
      Device<input name="device" value=${shownDevice} required pattern=".*\\S.*" onInput=${handleValue(onDevice)} />
    </label>
  `;

  const { label, note } = describeWork(preview, isDeviceChanged ? null : preview.earlier);
  const startImport = (overlap = "") => !isPreviewUpdating(file, actions) && actions.startImport(device, overlap);
  const { submit, status } = useImportClick(props, !!label, startImport);
  // An answer may delete rows, so it counts only for the device that was asked about.
  const question = device === file.device && file.overlap;
  const moreColumns = preview.more_columns;
  const command = isDeviceChanged ? `${file.command} --device=${quoteForShell(device)}` : file.command;
  return html`
    ${question && html`<${OverlapQuestion} question=${question} onAnswer=${startImport} />`}
    ${note && html`<p id="earlier" role="status"><strong>${note}</strong></p>`}
    <form class="answers" onSubmit=${handleSubmit(() => label && submit())}>
      ${preview.device != null && deviceInput}
      ${preview.zone_is_open && html`<${ZoneInput} ...${props} />`}
      ${label && !question && html`<button class="main">${label}</button>`}
      ${file.state === "reading" && html`<p class="soft" id="updating" role="status">${status}</p>`}
    </form>
    <${Answers} ...${props} shownElsewhere=${["columns", "texts", "device_column"]} />
    ${preview.notes.map((item) => html`<p class="soft">${safeText(capitalize(inPageWords(item)))}</p>`)}
    <${UnreadableLines} preview=${preview} />
    <${Columns} ...${props} />
    ${moreColumns > 0 && html`<p class="soft">${countOf(moreColumns, "more column")}, read the same way.</p>`}
    <${MoreOptions} file=${file} actions=${actions}>
      <p class="soft">In a terminal, this command does the same:</p>
      <${Command} text=${command} />
    <//>
  `;
}
