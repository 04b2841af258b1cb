// The preview of an uploaded file, and the questions about it.

import { Command } from "../../shared/commands.js";
import { countOf, formatFixed } from "../../shared/numbers.js";
import { html } from "../../shared/preact.js";
import { Table } from "../../shared/table.js";
import { joinWith, onPhone, safeText, soft } from "../../shared/text.js";
import { formatDate, formatMinute, zone } from "../../shared/time.js";
import { Button, handleSubmit, handleValue } from "../../shared/widgets.js";

/** @import { Column } from "../../shared/table.js" */

/**
 * @typedef {object} Actions
 * @property {(options: Api.FileOptions, device?: string) => void} setOptions Runs the preview again with more options.
 * @property {(overlap?: string) => void} startImport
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
      <p><strong>${safeText(subject)}</strong></p>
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
        <label>${safeText(meaning)} <input name="answer" required autocomplete="off" /></label>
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
  return html`
    <${Question} subject=${subject} text="This cannot be detected from the file. Which is correct?">
      ${answers.map((answer) => html`<li><${FormatAnswer} answer=${answer} actions=${actions} /></li>`)}
    <//>
  `;
}

/** @param {{ question: NonNullable<Api.Upload["overlap"]>, actions: Actions }} props */
export function OverlapQuestion({ question: { subject, answers }, actions }) {
  const items = answers.map(
    ({ value, meaning }) =>
      html`<li><${Button} onClick=${() => actions.startImport(value)}>${safeText(meaning)}<//></li>`,
  );
  return html`<${Question} subject=${subject} text="Nothing has been imported. What should happen?">${items}<//>`;
}

/** @param {{ file: Api.Upload, actions: Actions }} props */
export function EncodingInput({ file, actions }) {
  const setEncoding = handleValue((encoding) => actions.setOptions({ encoding: encoding.trim() }));
  return html`
    <label>Encoding<input name="encoding" defaultValue=${file.options.encoding} onChange=${setEncoding} /></label>
  `;
}

/**
 * The inputs for what the file does not say, filled with the guesses.
 * @param {PreviewProps} props
 */
function Guesses({ file, preview, actions }) {
  const zones = [...new Set([preview.zone, "UTC", zone, ...Intl.supportedValuesOf("timeZone")])];
  const setDevice = handleValue((device) => actions.setOptions({}, device.trim()));
  const setZone = handleValue((timezone) => actions.setOptions({ timezone }));
  const deviceInput = html`
    <label>Device<input name="device" defaultValue=${file.device || preview.device} onChange=${setDevice} /></label>
  `;
  const zoneInput = html`
    <label>
      Time zone, not in the file
      <select name="zone" value=${file.options.timezone || preview.zone} onChange=${setZone}>
        ${zones.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
    </label>
  `;
  const encodingInput = html`<${EncodingInput} file=${file} actions=${actions} />`;
  return [
    preview.device != null && deviceInput,
    preview.zone_is_open && zoneInput,
    !!file.options.encoding && encodingInput,
  ];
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
      ${lines.map(({ line, reason }) => html`<li>line ${formatFixed(line)}: ${safeText(reason)}</li>`)}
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
 * Return the options that give a column another meaning.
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
  if (meaning === "text" || column.meaning === "text") {
    const texts = [...file.options.texts].filter((name) => name !== column.name);
    options.texts = meaning === "text" ? [...texts, column.name] : texts;
  }
  return options;
}

/** @param {PreviewProps} props */
function Columns(props) {
  const meaningSelect = (/** @type {Api.FileColumn} */ column) => {
    const setMeaning = handleValue((meaning) => props.actions.setOptions(buildMeaningOptions(column, meaning, props)));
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
  return html`<${Table} label="Columns" columns=${columns} rows=${props.preview.columns} />`;
}

/** @param {PreviewProps} props */
export function Preview(props) {
  const { file, preview, actions } = props;
  const isUpdating = file.state === "reading";
  const moreColumns = preview.more_columns;
  return html`
    <div class="answers">
      <${Guesses} ...${props} />
      <${Button} class="main" disabled=${isUpdating} onClick=${() => actions.startImport()}>
        ${isUpdating ? "Updating the preview" : `Import ${countOf(preview.rows, "row")}`}
      <//>
    </div>
    <${Command} text=${file.command} />
    ${preview.notes.map((note) => html`<p class="soft">${safeText(note)}</p>`)}
    <${UnreadableLines} preview=${preview} />
    <${Columns} ...${props} />
    ${moreColumns > 0 && html`<p class="soft">${countOf(moreColumns, "more column")}, read the same way.</p>`}
  `;
}
