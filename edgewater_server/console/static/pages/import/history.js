// The list of imports, and their undo.

import { submit } from "../../shared/api.js";
import { Confirmation } from "../../shared/confirmation.js";
import { settle } from "../../shared/hooks.js";
import { showToast } from "../../shared/messages.js";
import { countOf, formatFixed } from "../../shared/numbers.js";
import { html, useState } from "../../shared/preact.js";
import { hiddenHeading, Table } from "../../shared/table.js";
import { deviceLink, joinWith, moment, onPhone, safeText, soft } from "../../shared/text.js";
import { ErrorNotice, GuardedButton } from "../../shared/widgets.js";
import { capitalize } from "./options.js";

/** @import { Loaded } from "../../shared/hooks.js" */
/** @import { Column } from "../../shared/table.js" */

const STATES = new Map([
  ["imported", "Imported"],
  ["unfinished", "Not finished"],
  ["undone", "Undone"],
  ["replaced", "Replaced"],
]);

/**
 * Turn a line of `edgewater imports undo` into a sentence.
 * @param {string} line
 */
function toSentence(line) {
  const text = line.trim().replace(/^note: /, "");
  return `${capitalize(text)}${text.endsWith(".") ? "" : "."}`;
}

/**
 * Ask what an undo would delete, have the user confirm that, and carry it out.
 * @param {() => void} onChange
 */
function useUndo(onChange) {
  const [question, setQuestion] = useState(/** @type {{ entry: Api.PastImport, lines: string[] } | null} */ (null));
  const [progress, setProgress] = useState("");
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));

  /** @returns {Promise<string[] | undefined>} */
  const request = async (/** @type {string} */ action, /** @type {number} */ id, /** @type {string} */ text) => {
    setProgress(text);
    const outcome = await settle(submit(action, { id }));
    setProgress("");
    setError(outcome.error);
    return outcome.data?.lines;
  };
  const ask = async (/** @type {Api.PastImport} */ entry) => {
    const lines = await request("preview-undo", entry.id, `Finding out what import ${entry.id} has stored`);
    if (lines) {
      // The first of several lines only names the import.
      setQuestion({ entry, lines: lines.length > 1 ? lines.slice(1) : lines });
    }
  };
  const undo = async (/** @type {number} */ id) => {
    const lines = await request("undo-import", id, `Undoing import ${id}`);
    if (lines) {
      showToast(joinResult(lines));
    }
    onChange();
  };

  const dialog =
    question &&
    html`
      <${Confirmation}
        question=${[`Undo import ${question.entry.id} of `, safeText(question.entry.file), "?"]}
        action="Undo import"
        onConfirm=${() => undo(question.entry.id)}
        onClose=${() => setQuestion(null)}
      >
        ${question.lines.map((line) => html`<span class="undo-effect">${safeText(toSentence(line))}</span>`)}
      <//>
    `;
  const status = progress && html`<p role="status">${progress}</p><progress aria-label=${progress} />`;
  return { ask, isBusy: !!progress, content: html`<${ErrorNotice} error=${error} />${status}${dialog}` };
}

/**
 * The indented lines and their heading repeat what the user has confirmed.
 * @param {string[]} lines
 */
function joinResult(lines) {
  const sentences = lines.filter((line) => !line.startsWith(" ") && !line.endsWith(":"));
  return sentences.map(toSentence).join(" ");
}

/** @param {{ past: Loaded<Api.PastImports>, mayUndo: boolean, onUndo: () => void }} props */
export function History({ past: { data, error, reload }, mayUndo, onUndo }) {
  const undo = useUndo(onUndo);
  if (!data) {
    return html`<${ErrorNotice} error=${error} reload=${reload} />`;
  }

  const undoButton = (/** @type {Api.PastImport} */ entry) =>
    mayUndo &&
    entry.tag &&
    ["imported", "unfinished"].includes(entry.state) &&
    html`
      <${GuardedButton}
        aria-label="Undo import ${entry.id}"
        isPossible=${!undo.isBusy}
        onClick=${() => undo.ask(entry)}
      >
        Undo
      <//>
    `;
  const describeState = (/** @type {Api.PastImport} */ entry) => STATES.get(entry.state) ?? entry.state;
  const when = (/** @type {Api.PastImport} */ entry) => entry.at && moment(Date.parse(entry.at) / 1000);
  const device = (/** @type {Api.PastImport} */ entry) =>
    entry.device ? deviceLink(entry.device) : soft("named in the file");
  const summary = (/** @type {Api.PastImport} */ entry) =>
    joinWith(
      ", ",
      [describeState(entry), when(entry), countOf(entry.rows, "row"), entry.device && device(entry)].filter(Boolean),
    );
  /** @type {Column<Api.PastImport>[]} */
  const columns = [
    { heading: "Import", isShort: true, cell: (entry) => entry.id },
    { heading: "File", slot: "top-left", cell: (entry) => [onPhone(`${entry.id}. `), safeText(entry.file)] },
    { heading: "Device", cell: device },
    { heading: "When", isShort: true, cell: when },
    { heading: "Rows", isNumber: true, cell: (entry) => formatFixed(entry.rows) },
    { heading: "State", isShort: true, cell: describeState },
    { heading: hiddenHeading("Actions"), slot: "beside", cell: undoButton },
    { heading: hiddenHeading("Details"), slot: "bottom-left", cell: (entry) => onPhone(soft(summary(entry))) },
  ];
  const older = data.count - data.imports.length;
  return html`
    ${undo.content}
    <${Table}
      label="Imports"
      columns=${columns}
      rows=${data.imports}
      getKey=${(/** @type {Api.PastImport} */ entry) => entry.id}
      empty="No file has been imported yet."
    />
    ${older > 0 && html`<p class="soft">${countOf(older, "older import is", "older imports are")} not shown.</p>`}
  `;
}
