// The frame of one panel, and the choice of its content.

import { getPanelTitle } from "../../shared/dashboard_documents.js";
import { useRequest } from "../../shared/hooks.js";
import { html } from "../../shared/preact.js";
import { Age, mark, safeLines, safeText } from "../../shared/text.js";
import { isOutside } from "../../shared/value_tiles.js";
import { getJobDelays } from "./freshness.js";
import { getIsolationKey, IsolationKey } from "./isolation.js";
import { Body } from "./panels/body.js";
import { ChartPanel } from "./panels/chart.js";
import { ValuePanel } from "./panels/value.js";

const CONTENTS = {
  chart: ChartPanel,
  value: ValuePanel,
  gauge: loadPanel(async () => (await import("./panels/gauge.js")).GaugePanel),
  state: loadPanel(async () => (await import("./panels/state.js")).StatePanel),
  total: loadPanel(async () => (await import("./panels/total.js")).TotalPanel),
  sql: loadPanel(async () => (await import("./panels/sql.js")).SqlPanel),
  alarms: loadPanel(async () => (await import("./panels/alarms.js")).AlarmsPanel),
  controls: loadPanel(async () => (await import("./panels/controls.js")).ControlsPanel),
  map: loadPanel(async () => (await import("./panels/map.js")).default),
  table: loadPanel(async () => (await import("./panels/table.js")).default),
};
const NARROW_WIDTH_MAX = 3;

/** @param {() => Promise<unknown>} load It returns the panel's component. */
function loadPanel(load) {
  return (/** @type {object} */ props) => {
    const { data, error } = useRequest(load, []);
    const failure = error && html`<p class="problem">This panel could not be loaded. Reload the page.</p>`;
    return data ? html`<${data} ...${props} />` : html`<${Body}>${failure}<//>`;
  };
}

/** @param {{ panel: Api.Panel, result?: Api.PanelResult }} props */
function Content(props) {
  const { panel, result } = props;
  if (!result) {
    return html`<${Body} />`;
  }
  if ("error" in result) {
    return html`<${Body}><p class="problem">${mark("bad")}${safeLines(result.error)}</p><//>`;
  }
  return html`<${CONTENTS[panel.kind]} ...${props} />`;
}

/**
 * @param {object} props
 * @param {Api.Panel} props.panel
 * @param {Api.PanelResult} [props.result]
 * @param {boolean} props.isLoading
 * @param {Api.DashboardData} [props.answer]
 * @param {(span: import("../../shared/time_range.js").Span) => void} [props.onZoom]
 * @param {{ className: string, style: object, events: object, grip: Children, corner: Children }} [props.editing]
 */
export function Panel({ panel, result, isLoading, answer, onZoom, editing }) {
  const title = getPanelTitle(panel);
  const values = result && "values" in result ? result.values : [];
  const isSingle = values.length === 1 && panel.kind === "value";
  const classes = {
    single: isSingle || panel.show === "number" || (values.length === 1 && panel.kind === "total"),
    alert: isSingle && isOutside(values[0]),
    narrow: panel.width <= NARROW_WIDTH_MAX,
    outdated: isLoading,
  };
  const classNames = Object.entries(classes).flatMap(([name, isSet]) => (isSet ? [name] : []));
  return html`
    <section
      class="panel ${classNames.join(" ")} ${editing?.className ?? ""}"
      role="group"
      aria-label=${title}
      data-kind=${panel.kind === "sql" ? panel.show : panel.kind}
      style=${{ "--width": panel.width, "--height": panel.height, ...editing?.style }}
      ...${editing?.events}
    >
      <header>
        ${editing?.grip}
        <h2>${safeText(title)}</h2>
        ${getJobDelays(result).length > 0 && html`<span class="age bad">${mark("bad")}Not live</span>`}
        ${result && "at" in result && html`<${Age} at=${result.at} />`}
      </header>
      <div class="body" inert=${Boolean(editing)}>
        <${IsolationKey.Provider} value=${getIsolationKey(panel, answer)}>
          <${Content} panel=${panel} result=${result} answer=${answer} onZoom=${onZoom} />
        <//>
      </div>
      ${editing?.corner}
    </section>
  `;
}
