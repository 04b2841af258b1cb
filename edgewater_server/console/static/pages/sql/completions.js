// What the editor offers at the cursor: tables, columns, functions, macros, keywords, and a panel's parameters.

import { addQuotes, quoteName } from "./text.js";

/** @typedef {{ caption: string, value: string, meta: string, score: number }} Completion */

const PARAMETERS = ["from", "to", "step", "devices"];
/** Common words of a SELECT that DuckDB does not reserve. */
const UNRESERVED_WORDS = ["between", "by", "interval"];
/** DuckDB has hundreds of functions. These come before the others with the same first letters. */
const COMMON_FUNCTIONS = new Set(
  "avg coalesce count date_trunc hour max median min month now round sum time_bucket year".split(" "),
);
const CLAUSES = /\b(?:select|from|join|on|where|by|having|qualify)\b/gi;
/** The places where FROM is part of an expression. */
const FROM_IN_EXPRESSION = /\b(?:is\s+(?:not\s+)?distinct|extract\s*\(\s*\w*)\s+from\b/gi;
const TEXTS = /'[^']*'|"[^"]*"|--[^\n]*\n|\/\*.*?\*\/|(?<open>['"]|--|\/\*)/gs;
// Ace subtracts a point for each letter that a match skips, so the ranks lie further apart than that.
const SCORES = {
  expectedTable: 900,
  expectedMacro: 800,
  namedColumn: 700,
  keyword: 600,
  commonFunction: 500,
  column: 400,
  function: 300,
  table: 200,
  internal: 0,
};

/**
 * Return whether the end of `sql` lies inside a string, a quoted name or a comment.
 * @param {string} sql
 */
function endsInText(sql) {
  return [...sql.matchAll(TEXTS)].some((match) => match.groups?.open);
}

/**
 * Return whether a table comes next: after FROM or JOIN, after a comma there, or as a macro's first argument.
 * @param {string} before
 * @param {Api.Tables["macros"]} macros
 */
function expectsTable(before, macros) {
  const code = before.replace(TEXTS, (text) => (/^['"]/.test(text) ? " x " : " ")).replace(FROM_IN_EXPRESSION, " x ");
  const called = /(\w+)\s*\(\s*$/.exec(code.slice(-100))?.[1].toLowerCase();
  if (macros.some(({ name, is_table: isTable }) => isTable && name === called)) {
    return true;
  }

  const clause = [...code.matchAll(CLAUSES)].at(-1);
  if (!clause || !/from|join/i.test(clause[0])) {
    return false;
  }
  const rest = code.slice(clause.index + clause[0].length).trim();
  const isInCall = rest.split("(").length > rest.split(")").length;
  return rest === "" || (rest.endsWith(",") && !isInCall);
}

/**
 * @param {Pick<Api.Tables, "functions" | "macros">} tables
 * @param {boolean} isTableNext
 * @returns {Completion[]}
 */
function rankFunctions({ functions, macros }, isTableNext) {
  const complete = (/** @type {string} */ name, /** @type {string} */ meta, /** @type {number} */ score) => ({
    caption: name,
    value: name,
    meta,
    score: score - name.length, // A short name is more likely than its variants.
  });
  const tableMacroScore = isTableNext ? SCORES.expectedMacro : SCORES.table;
  return [
    ...functions.map((name) =>
      complete(name, "function", COMMON_FUNCTIONS.has(name) ? SCORES.commonFunction : SCORES.function),
    ),
    ...macros.map(({ name, is_table: isTable }) =>
      complete(name, "macro", isTable ? tableMacroScore : SCORES.function),
    ),
  ];
}

/**
 * Return each name once, with its best rank. The columns of the tables that the query names come first.
 * @param {Api.ListedTable[]} tables
 * @param {string} sql
 * @param {boolean} isTableNext
 */
function rankNames(tables, sql, isTableNext) {
  const tableScore = isTableNext ? SCORES.expectedTable : SCORES.table;
  const words = new Set(sql.toLowerCase().match(/\w+/g));
  const names = tables.flatMap(({ name, columns, is_view: isView, is_internal: isInternal }) => {
    const usualScore = isInternal ? SCORES.internal : SCORES.column;
    const score = words.has(name) ? SCORES.namedColumn : usualScore;
    return [
      { name, meta: isView ? "view" : "table", score: isInternal ? SCORES.internal : tableScore },
      ...columns.map((column) => ({ name: column, meta: "column", score })),
    ];
  });
  names.sort((first, second) => first.score - second.score);
  return [...new Map(names.map((item) => [item.name, item])).values()];
}

/**
 * Return all that may replace `prefix`. The editor filters and sorts them.
 * @param {Api.Tables | undefined} tables
 * @param {{ sql: string, before: string, prefix: string }} place `before` is the part of `sql` before the prefix.
 * @returns {Completion[]}
 */
export function listCompletions(tables, { sql, before, prefix }) {
  if (endsInText(before) || /^[^\p{L}_"$]/u.test(prefix)) {
    return [];
  }
  if (prefix === "$" || before.endsWith("$")) {
    const values = PARAMETERS.map((name) => (prefix === "$" ? `$${name}` : name));
    return values.map((value) => ({ caption: value, value, meta: "parameter", score: 0 }));
  }

  const reserved = tables?.reserved_words ?? [];
  const isTableNext = expectsTable(before, tables?.macros ?? []);
  const names = rankNames(tables?.tables ?? [], sql, isTableNext);
  if (prefix.startsWith('"')) {
    return names.map(({ name, ...rest }) => ({ caption: addQuotes(name), value: addQuotes(name), ...rest }));
  }
  const keywords = [...new Set([...reserved, ...UNRESERVED_WORDS])].map((word) => word.toUpperCase());
  return [
    ...names.map(({ name, ...rest }) => ({ caption: name, value: quoteName(name, reserved), ...rest })),
    ...(tables ? rankFunctions(tables, isTableNext) : []),
    ...keywords.map((value) => ({ caption: value, value, meta: "keyword", score: SCORES.keyword })),
  ];
}
