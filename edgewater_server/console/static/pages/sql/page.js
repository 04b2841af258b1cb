// The SQL page: an editor, the list of tables, and the result.

import { get, post, whileLoading } from "../../shared/api.js";
import { getOffset } from "../../shared/calendar.js";
import { settle, useRequest } from "../../shared/hooks.js";
import { showPage } from "../../shared/page.js";
import { html, useLayoutEffect, useRef, useState } from "../../shared/preact.js";
import { configuredZone, now, zone } from "../../shared/time.js";
import { changeUrl } from "../../shared/url.js";
import { Choice, ErrorNotice } from "../../shared/widgets.js";
import { Editor, TableList } from "./editor.js";
import { QueryResult } from "./result.js";
import { cycleSort, sortQuery } from "./text.js";

/** @import { Result } from "./result.js" */
/** @import { Sort } from "./text.js" */
/** @typedef {{ sql: string, sort: Sort | null }} Query */

// Hourly rollups do not add up to the days of a zone such as India's.
const hasWholeHours = !configuredZone || getOffset(now(), zone) % 3600 === 0;
const [ROLLUP, ROLLUP_TIME] = hasWholeHours ? ["readings_1h", "hour"] : ["readings_1m", "minute"];
const EXAMPLES = Object.entries({
  Newest: ["SELECT ts, device, name, value", "FROM readings", "ORDER BY ts DESC", "LIMIT 100"],
  "Side by side": ["FROM wide", "ORDER BY ts DESC", "LIMIT 100"],
  Summary: [
    "SELECT device, name, sum(count) AS rows, min(min) AS lowest, sum(sum) / sum(count) AS mean, max(max) AS highest",
    "FROM readings_1m",
    "WHERE minute > now() - INTERVAL 24 HOUR",
    "GROUP BY ALL",
    "ORDER BY ALL",
  ],
  "Daily means": [
    `SELECT time_bucket(INTERVAL 24 HOUR, ${ROLLUP_TIME}) AS day, device, name, sum(sum) / sum(count) AS mean`,
    `FROM ${ROLLUP}`,
    `WHERE ${ROLLUP_TIME} >= current_date - 30`,
    "GROUP BY ALL",
    "ORDER BY ALL",
  ],
  "Dead letters": ["SELECT received_at, device, reason", "FROM dead_letters", "ORDER BY received_at DESC", "LIMIT 100"],
}).map(([name, lines]) => [lines.join("\n"), name]);

const linkedSql = new URLSearchParams(location.search).get("sql");
const firstSql = linkedSql || EXAMPLES[0][0];

/**
 * Run the query once whenever it is another object. While a new order is on its way, the old result stays.
 * @param {Query | null} query
 */
function useResult(query) {
  const [outcome, setOutcome] = useState(/** @type {{ data?: Result, error?: Error }} */ ({}));
  useLayoutEffect(() => {
    if (!query) {
      return;
    }
    let isCurrent = true;
    const sql = sortQuery(query.sql, query.sort);
    settle(whileLoading(post("ask", { sql }, { zone }))).then(({ data, error }) => {
      if (isCurrent) {
        setOutcome({ data: data && { ...data, sql, sort: query.sort }, error });
      }
    });
    return () => {
      isCurrent = false;
    };
  }, [query]);
  return { ...outcome, clear: () => setOutcome({}) };
}

function SqlPage() {
  const field = useRef(/** @type {HTMLTextAreaElement | null} */ (null));
  const [query, setQuery] = useState(/** @type {Query | null} */ (linkedSql ? null : { sql: firstSql, sort: null }));
  const { data: result, error, clear } = useResult(query);
  /** @type {() => Promise<Api.Tables>} */
  const loadTables = () => get("tables");
  const tables = useRequest(loadTables, []);

  const run = (/** @type {string} */ sql) => {
    changeUrl(["sql"], { sql });
    clear();
    setQuery({ sql, sort: null });
  };
  const runExample = (/** @type {string} */ sql) => {
    if (field.current) {
      field.current.value = sql;
    }
    run(sql);
  };
  const sortBy = (/** @type {number} */ column) => setQuery(query && { ...query, sort: cycleSort(query.sort, column) });
  const waitingText = query ? "Running" : "This query came from a link. Review it before you run it.";
  return html`
    <div class="top">
      <h1>SQL</h1>
      <p class="soft">Run one SELECT in DuckDB's SQL. Times and calendar days are in ${configuredZone ?? "UTC"}.</p>
    </div>
    <div class="split sql">
      <div>
        <${Choice} class="tabs" label="Examples" options=${EXAMPLES} chosen=${query?.sql} onChoose=${runExample} />
        <${Editor} field=${field} firstSql=${firstSql} tables=${tables.data} onRun=${run} />
        <section id="answer">
          <${ErrorNotice} error=${error} />
          ${result && html`<${QueryResult} result=${result} isLakeEmpty=${tables.data?.is_empty} onSort=${sortBy} />`}
          ${!result && !error && html`<p class="soft">${waitingText}</p>`}
        </section>
      </div>
      <${TableList} ...${tables} field=${field} />
    </div>
  `;
}

showPage(SqlPage);
