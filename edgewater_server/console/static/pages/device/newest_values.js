// A device's newest pictures, arrays and other bytes, from any table.

import { get } from "../../shared/api.js";
import { isLimited } from "../../shared/audience.js";
import { useRequest } from "../../shared/hooks.js";
import { describeValue, ValueDownload, ValueView } from "../../shared/large_values.js";
import { html } from "../../shared/preact.js";
import { Age, safeText } from "../../shared/text.js";
import { buildUrl } from "../../shared/url.js";
import { ErrorNotice } from "../../shared/widgets.js";

const REFRESH_S = 30;
const EARLIER_ROWS = 20;

/**
 * @param {string} text
 * @param {string} mark
 */
function quote(text, mark) {
  return mark + text.replaceAll(mark, mark + mark) + mark;
}

/** @param {{ device: string, value: Api.NewestValue }} props */
function NewestValue({ device, value }) {
  const column = quote(value.column, '"');
  const sql = [
    `SELECT ts, ${column} FROM ${quote(value.table, '"')}`,
    `WHERE device = ${quote(device, "'")} AND ${column} IS NOT NULL`,
    `ORDER BY ts DESC LIMIT ${EARLIER_ROWS}`,
  ].join("\n");
  return html`
    <div class="reading">
      <div>
        <h3>${safeText(value.column)}</h3>
        <p class="soft small">${describeValue(value)}, in ${safeText(value.table)}</p>
        <${Age} at=${value.at} />
        <p class="bar">
          <${ValueDownload} value=${value} name="${device}-${value.column}" />
          ${!isLimited && html`<a href=${buildUrl("ask.html", { sql })}>Earlier ones</a>`}
        </p>
      </div>
      <${ValueView} value=${value} name=${value.column} />
    </div>
  `;
}

/** @param {{ device: string }} props */
export function NewestValues({ device }) {
  /** @type {() => Promise<Api.NewestValue[]>} */
  const load = () => get("newest", { id: device });
  const { data: values = [], error, reload } = useRequest(load, [device], { refreshS: REFRESH_S });
  if (!values.length && !error) {
    return null;
  }
  return html`
    <section id="newest">
      <h2>Newest pictures and arrays</h2>
      <${ErrorNotice} error=${error} reload=${reload} />
      ${values.map(
        (value) => html`<${NewestValue} key="${value.table}.${value.column}" device=${device} value=${value} />`,
      )}
    </section>
  `;
}
