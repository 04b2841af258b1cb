// The query's text field with its completions, and the list of tables whose names it completes.

import { countOf } from "../../shared/numbers.js";
import { html, useState } from "../../shared/preact.js";
import { safeText } from "../../shared/text.js";
import { Button, ErrorNotice, handleSubmit } from "../../shared/widgets.js";
import { quoteName } from "./text.js";

/** @import { Loaded } from "../../shared/hooks.js" */
/** @typedef {{ current: HTMLTextAreaElement | null }} FieldRef */

const COMPLETIONS_SHOWN = 8;
const COLUMNS_SHOWN = 12;

/**
 * Replace the selection, and `typedLength` characters before it, with a name.
 * @param {HTMLTextAreaElement | null} field
 * @param {string} name
 * @param {Api.Tables | undefined} tables
 */
function insertName(field, name, tables, typedLength = 0) {
  if (field) {
    const start = field.selectionStart - typedLength;
    const space = /[\w"]/.test(field.value[start - 1] ?? "") ? " " : "";
    field.setRangeText(space + quoteName(name, tables?.reserved_words ?? []), start, field.selectionEnd, "end");
    field.focus();
  }
}

/**
 * @param {Api.ListedTable[]} tables
 * @param {string} typed
 */
function listCompletions(tables, typed) {
  const groups = [false, true].map((isInternal) => tables.filter((table) => table.is_internal === isInternal));
  const names = groups.flatMap((group) => [
    ...group.map(({ name }) => name),
    ...group.flatMap(({ columns }) => columns),
  ]);
  const start = typed.toLowerCase();
  return [...new Set(names)].filter(
    (name) => start && name.toLowerCase().startsWith(start) && name.length > start.length,
  );
}

/**
 * Tab accepts the first completion, and Escape dismisses them.
 * @param {{ field: FieldRef, firstSql: string, tables?: Api.Tables, onRun: (sql: string) => void }} props
 */
export function Editor({ field, firstSql, tables, onRun }) {
  const [typed, setTyped] = useState("");
  const completions = listCompletions(tables?.tables ?? [], typed).slice(0, COMPLETIONS_SHOWN);
  const complete = (/** @type {string} */ name) => {
    insertName(field.current, name, tables, typed.length);
    setTyped("");
  };
  const noteTyped = (/** @type {InputEventOf<HTMLTextAreaElement>} */ { currentTarget }) => {
    const beforeCursor = currentTarget.value.slice(0, currentTarget.selectionStart);
    setTyped(beforeCursor.split(/\W/).at(-1) ?? "");
  };
  const handleKey = (/** @type {KeyboardEvent & { currentTarget: HTMLTextAreaElement }} */ event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      onRun(event.currentTarget.value);
    } else if (event.key === "Tab" && !event.shiftKey && completions.length) {
      event.preventDefault();
      complete(completions[0]);
    } else if (event.key === "Escape" || event.key.startsWith("Arrow")) {
      setTyped("");
    }
  };
  return html`
    <form id="ask" onSubmit=${handleSubmit(({ sql }) => onRun(sql))}>
      <textarea
        ref=${field}
        class="code"
        name="sql"
        rows="6"
        spellcheck=${false}
        autocapitalize="off"
        aria-label="SQL"
        aria-describedby="words"
        defaultValue=${firstSql}
        onInput=${noteTyped}
        onKeyDown=${handleKey}
        onClick=${() => setTyped("")}
      />
      <div class="bar words" id="words" role="group" aria-label="Completions">
        ${completions.map((name) => html`<${Button} onClick=${() => complete(name)}>${safeText(name)}<//>`)}
        ${completions.length > 0 && html`<span class="soft small">Tab accepts the first</span>`}
      </div>
      <div class="bar"><button class="main">Run</button><span class="soft small">Ctrl Enter</span></div>
    </form>
  `;
}

/** @param {{ table: Api.ListedTable, onInsert: (name: string) => void }} props */
function ListedTable({ table: { name, columns, is_view: isView, error }, onInsert }) {
  const [showsAll, setShowsAll] = useState(false);
  const shown = showsAll ? columns : columns.slice(0, COLUMNS_SHOWN);
  const nameButton = (/** @type {string} */ text) =>
    html`<${Button} onClick=${() => onInsert(text)}>${safeText(text)}<//>`;
  const moreButton = html`
    <${Button} class="ink" onClick=${() => setShowsAll(true)}>and ${columns.length - shown.length} more<//>
  `;
  return html`
    <li>
      <h3>${nameButton(name)}${isView && html`<span class="soft small"> view</span>`}</h3>
      ${error && html`<p class="bad small">${safeText(error)}</p>`}
      <p class="columns">${shown.map(nameButton)}${shown.length < columns.length && moreButton}</p>
    </li>
  `;
}

/**
 * A click on a name inserts it into the query.
 * @param {Loaded<Api.Tables> & { field: FieldRef }} props
 */
export function TableList({ data, error, reload, field }) {
  const insert = (/** @type {string} */ name) => insertName(field.current, name, data);
  const [others, internal] = [false, true].map((isInternal) =>
    (data?.tables ?? [])
      .filter((table) => table.is_internal === isInternal)
      .map((table) => html`<${ListedTable} key=${table.name} table=${table} onInsert=${insert} />`),
  );
  const folded = html`
    <details><summary class="soft">${countOf(internal.length, "internal table")}</summary><ul>${internal}</ul></details>
  `;
  return html`
    <section>
      <h2>Tables</h2>
      <div class="tables" id="tables">
        <${ErrorNotice} error=${error} reload=${reload} />
        <ul>${others}</ul>
        ${internal.length > 0 && folded}
      </div>
    </section>
  `;
}
