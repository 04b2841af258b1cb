// Operations on the text of a query.

/** @typedef {{ column: number, isDescending: boolean }} Sort */

/**
 * @param {string} name
 * @param {string[]} reservedWords
 */
export function quoteName(name, reservedWords) {
  const isPlain = /^[a-z_]\w*$/i.test(name) && !reservedWords.includes(name.toLowerCase());
  return isPlain ? name : `"${name.replaceAll('"', '""')}"`;
}

/**
 * Return the query with its result sorted. The server sorts it, because the page has only the first rows, as text.
 * @param {string} sql
 * @param {Sort | null} sort
 */
export function sortQuery(sql, sort) {
  if (!sort) {
    return sql;
  }
  const lines = sql.trimEnd().split("\n");
  while (lines.length > 1 && /^\s*(--|$)/.test(lines[lines.length - 1])) {
    lines.pop();
  }
  const statement = lines.join("\n").replace(/;\s*(--[^\n']*)?$/, "");
  return `FROM (\n${statement}\n) ORDER BY ${sort.column + 1} ${sort.isDescending ? "DESC" : "ASC"} NULLS LAST`;
}

/**
 * Return the order after a click on a column: ascending, then descending, and then the query's own.
 * @param {Sort | null} sort
 * @param {number} column
 */
export function cycleSort(sort, column) {
  if (sort?.column !== column) {
    return { column, isDescending: false };
  }
  return sort.isDescending ? null : { column, isDescending: true };
}
