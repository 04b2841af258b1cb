// The SQL page: an editor, the list of tables, and the result.

import { get, post, whileLoading } from "../../shared/api.js";
import { settle, useRequest } from "../../shared/hooks.js";
import { reportFailure } from "../../shared/messages.js";
import { showPage } from "../../shared/page.js";
import { html, useLayoutEffect, useRef, useState } from "../../shared/preact.js";
import { useUser } from "../../shared/status.js";
import { StoredQueries } from "../../shared/stored_queries.js";
import { configuredZone, zone } from "../../shared/time.js";
import { Button, Choice, handleSubmit } from "../../shared/widgets.js";
import { insertWord } from "./ace_editor.js";
import { Editor } from "./editor.js";
import { EXAMPLES } from "./examples.js";
import { HistoryDialog } from "./history.js";
import { ParameterPickers, toParams, useChoices } from "./parameters.js";
import { QueryError } from "./query_error.js";
import { QueryText } from "./query_text.js";
import { QueryResult } from "./result.js";
import { TableList } from "./table_list.js";
import { cycleSort } from "./text.js";

/** @import { EditorRef } from "./editor.js" */
/** @import { Result } from "./result.js" */
/** @import { Sort } from "./text.js" */
/** @typedef {{ sql: string, sort: Sort | null }} Query */

/**
 * Run the query once whenever it is another object, or its parameters change. Meanwhile the old result stays.
 * @param {Query | null} query
 */
function useResult(query) {
  const [outcome, setOutcome] = useState(/** @type {{ data?: Result, error?: Error }} */ ({}));
  const choices = useChoices(query?.sql ?? "");
  useLayoutEffect(() => {
    if (!query) {
      return;
    }
    let isCurrent = true;
    const { sql, sort } = query;
    // The server sorts, because the page has only the first rows, as text.
    const order = sort && { sort: `${sort.isDescending ? "desc" : "asc"}:${sort.column + 1}` };
    settle(whileLoading(post("ask", { sql }, { zone, ...toParams(choices), ...order }))).then(({ data, error }) => {
      if (isCurrent) {
        setOutcome({ data: data && { ...data, typedSql: sql, sort, selection: choices.selection }, error });
      }
    });
    return () => {
      isCurrent = false;
    };
  }, [query, JSON.stringify(choices)]);
  return { ...outcome, clear: () => setOutcome({}) };
}

/** @param {string} reason */
function reportNotKept(reason) {
  reportFailure(StoredQueries, "This browser could not keep a query.", reason);
}

/** @param {{ user: string | null }} props */
function Workspace({ user }) {
  const [stored] = useState(() => new StoredQueries(user, reportNotKept));
  const [text] = useState(() => new QueryText(stored));
  const editor = useRef(/** @type {EditorRef["current"]} */ (null));
  const [showsHistory, setShowsHistory] = useState(false);
  const firstQuery = text.reasonToWait ? null : { sql: text.value, sort: null };
  const [query, setQuery] = useState(/** @type {Query | null} */ (firstQuery));
  const { data: result, error, clear } = useResult(query);
  /** @type {() => Promise<Api.Tables>} */
  const loadTables = () => get("tables");
  const tables = useRequest(loadTables, []);

  const run = () => {
    clear();
    setQuery({ sql: text.send(), sort: null });
  };
  const runOther = (/** @type {string} */ sql) => {
    text.replace(sql);
    run();
  };
  const sortBy = (/** @type {number} */ column) => setQuery(query && { ...query, sort: cycleSort(query.sort, column) });
  const insert = (/** @type {string} */ word) => editor.current && insertWord(editor.current, word);
  const answer = html`
    <${QueryResult} result=${result} text=${text} isLakeEmpty=${tables.data?.is_empty} onSort=${sortBy} />
  `;
  const history = html`
    <${HistoryDialog} stored=${stored} onChoose=${runOther} onClose=${() => setShowsHistory(false)} />
  `;
  return html`
    <div class="split sql">
      <div>
        <${Choice} class="tabs" label="Examples" options=${EXAMPLES} chosen=${query?.sql} onChoose=${runOther} />
        <section>
          <${Editor} editor=${editor} text=${text} tables=${tables.data} onRun=${run} />
          <${ParameterPickers} text=${text} result=${result} />
          <form id="ask" class="bar" onSubmit=${handleSubmit(run)}>
            <button class="main">Run</button>
            <span class="soft small shortcuts">Ctrl Enter runs, Tab completes, Esc leaves the editor</span>
            <${Button} class="end" aria-haspopup="dialog" onClick=${() => setShowsHistory(true)}>History<//>
          </form>
        </section>
        <section id="answer">
          ${error && html`<${QueryError} error=${error} />`}
          ${result && answer}
          ${!result && !error && html`<p class="soft">${query ? "Running" : text.reasonToWait}</p>`}
        </section>
      </div>
      <${TableList} ...${tables} onInsert=${insert} />
    </div>
    ${showsHistory && history}
  `;
}

function SqlPage() {
  const user = useUser();
  return html`
    <div class="top">
      <h1>SQL</h1>
      <p class="soft">Run one SELECT in DuckDB's SQL. Times and calendar days are in ${configuredZone ?? "UTC"}.</p>
    </div>
    ${user && html`<${Workspace} user=${user.user} />`}
  `;
}

showPage(SqlPage);
