// The charts page: one plot for each reading name, for any devices and time range. The URL holds the whole selection.

import { get } from "../shared/api.js";
import { isLimited } from "../shared/audience.js";
import { DAY_S } from "../shared/calendar.js";
import { addSelection, buildLine, LINES_MAX, summarizeLine } from "../shared/chart_lines.js";
import { listDevices, loadCharts, omitDevices } from "../shared/chart_loading.js";
import { settle, usePageTitle, useRequest } from "../shared/hooks.js";
import { explainParts, placeLine } from "../shared/line_periods.js";
import { getExactValue, getSampleAt } from "../shared/lines.js";
import { copyText, showToast } from "../shared/messages.js";
import { countOf, formatExact, formatFixed, formatValue } from "../shared/numbers.js";
import { showPage } from "../shared/page.js";
import { Plot } from "../shared/plot.js";
import { ISOLATION_KEY, Legend, swatch, useIsolation } from "../shared/plot_legend.js";
import { html, useLayoutEffect, useMemo, useState } from "../shared/preact.js";
import { describeRange, getShortfall, RangePicker, zoomTo } from "../shared/range_picker.js";
import { describeStep, explainChart, getRefreshInterval } from "../shared/reading_charts.js";
import { explainPeriods } from "../shared/reading_kinds.js";
import { DownloadButton } from "../shared/readings_download.js";
import { StateTimeline } from "../shared/state_timeline.js";
import { listDeviceDelays, useOverview } from "../shared/status.js";
import { hiddenHeading, Table } from "../shared/table.js";
import { deviceLink, onPhone, safeText, soft } from "../shared/text.js";
import { ZONE_PARAMS } from "../shared/time.js";
import { parseRange } from "../shared/time_range.js";
import { changeUrl, useUrlParams } from "../shared/url.js";
import { Button, Choice, ErrorNotice, handleSubmit, handleValue, Warnings } from "../shared/widgets.js";

/** @import { Reading, Statistic } from "../shared/chart_lines.js" */
/** @import { Charts, History } from "../shared/chart_loading.js" */
/** @import { Line } from "../shared/lines.js" */
/** @import { Column } from "../shared/table.js" */
/** @typedef {Reading & { text: string }} Offer */
/** @typedef {History & { line: Line, total: ReturnType<typeof summarizeLine> }} Row */

const DEFAULT_RANGE = { last: 86400 };
const INTERVALS_S = [60, 300, 900, 3600, DAY_S];
/** @type {[Statistic, string][]} */
const STATISTICS = [
  ["mean", "Mean"],
  ["min", "Lowest"],
  ["max", "Highest"],
];

/** @param {Reading[]} readings */
function chooseReadings(readings) {
  changeUrl(
    ["d", "r"],
    readings.flatMap(({ device, name }) => [
      ["d", device],
      ["r", name],
    ]),
  );
}

/** @param {Reading[]} readings */
function encodeLines(readings) {
  return JSON.stringify(readings.map(({ device, name }) => [device, name]));
}

/** @param {Reading} reading */
function nameReading({ device, name }) {
  return `${device}: ${name}`;
}

/**
 * An offer has the id as well as the name, because names may repeat, and a user may type either.
 * @param {Api.ListedDevice} device
 * @returns {Offer[]}
 */
function listOffers({ device, readings, register = {}, decoded_name: decodedName }) {
  const details = [register.site, device].filter(Boolean).join(", ");
  const deviceName = register.name || decodedName;
  const label = deviceName ? `${deviceName} (${details})` : device;
  return readings.map((name) => ({ device, name, text: `${label}: ${name}` }));
}

/**
 * @param {Row} row
 * @param {number} cursorAt
 */
function formatCursorValue({ line, name }, cursorAt) {
  const sample = getSampleAt(line, cursorAt);
  const exact = getExactValue(sample);
  return exact == null ? formatValue(sample?.value, [], name) : formatExact(exact);
}

/**
 * @param {number | null} cursorAt
 * @param {Statistic} statistic A phone has room only for this one.
 * @param {(reading: Reading) => void} onRemove
 * @returns {Column<Row>[]}
 */
function buildColumns(cursorAt, statistic, onRemove) {
  const describeLine = (/** @type {Row} */ { device, label, name, line }) => html`
    <span class="line">${swatch(line.style)}<span>${deviceLink(device, label)} ${soft(safeText(name))}</span></span>
  `;
  const removeButton = (/** @type {History} */ reading) => html`
    <${Button} class="plain" aria-label="Remove ${reading.label}: ${reading.name}" onClick=${() => onRemove(reading)}>
      Remove
    <//>
  `;
  /** @type {Column<Row>[]} */
  const totals = STATISTICS.map(([key, heading]) => ({
    heading,
    slot: key === statistic ? "bottom-left" : undefined,
    isNumber: true,
    cell: (row) => {
      const text = key === "mean" ? formatValue(row.total.mean, [], row.name) : formatExact(row.total[key]);
      return !hasTimeline(row) && [onPhone(`${heading.toLowerCase()} `), text];
    },
  }));
  return [
    { heading: "Reading", slot: "top-left", cell: describeLine },
    {
      heading: "At the cursor",
      isNumber: true,
      cell: (row) => cursorAt && formatCursorValue(row, cursorAt),
    },
    ...totals,
    {
      heading: "Values",
      slot: "bottom-right",
      isNumber: true,
      cell: (row) => !hasTimeline(row) && [formatFixed(row.total.count), onPhone(" values")],
    },
    { heading: hiddenHeading("Remove"), slot: "top-right", isNumber: true, cell: removeButton },
  ];
}

/**
 * Texts have no place on an axis, so such states get a timeline each.
 * @param {History} history
 */
function hasTimeline({ states }) {
  return Boolean(states && !states.is_numeric && states.durations.length);
}

/**
 * @param {Row[]} rows
 * @param {Api.Grid} grid
 */
function groupByName(rows, { from, to }) {
  return [...new Set(rows.map(({ name }) => name))].map((name) => {
    const members = rows.filter((row) => row.name === name);
    const units = [...new Set(members.map(({ unit }) => unit).filter(Boolean))].join(", ");
    const lines = members.filter((row) => !hasTimeline(row)).map(({ line }) => line);
    return { name, units, lines, from, to, timelines: members.filter(hasTimeline) };
  });
}

/**
 * @param {Charts} charts
 * @param {Statistic} statistic
 */
function explainLines({ histories, step }, statistic) {
  const states = histories.flatMap((history) => (history.states?.is_numeric ? [history.states] : []));
  const sentences = [
    explainChart(step, statistic),
    states.length > 0 && "A state holds until its next value, and its mean is weighted by time.",
    explainPeriods({ states }, false),
    "Drag to zoom in, and press Escape to go back.",
  ];
  return sentences.filter(Boolean).join(" ");
}

/** @param {{ charts: Charts, statistic: Statistic, onRemove: (reading: Reading) => void }} props */
function ChartsAndTable({ charts, statistic, onRemove }) {
  const [cursorAt, setCursorAt] = useState(/** @type {number | null} */ (null));
  const rows = useMemo(
    () =>
      charts.histories.map((history, style) => ({
        ...history,
        line: {
          ...placeLine(buildLine(history, statistic, charts.from, style), charts),
          id: history.device,
          label: history.label,
          unit: history.unit,
          readingName: history.name,
        },
        total: summarizeLine(history),
      })),
    [charts, statistic],
  );
  const groups = useMemo(() => groupByName(rows, charts), [rows]);
  const [drawn, isolation] = useIsolation(groups);
  const drawTimeline = (/** @type {Row} */ { label, states }) => html`
    <li>
      <p class="soft small">${safeText(label)}</p>
      <${StateTimeline} history=${states} grid=${charts} />
    </li>
  `;
  const plots = groups.map(
    ({ name, units, lines, timelines }, index) => html`
      <section key=${name}>
        <h2>${safeText(name)} ${soft(safeText(units))}</h2>
        ${
          lines.length > 0 &&
          html`<${Plot} label="${name} over time" data=${drawn[index]} onZoom=${zoomTo} onCursor=${setCursorAt} />`
        }
        ${lines.length > 0 && listDevices(rows).length > 1 && html`<${Legend} lines=${lines} isolation=${isolation} />`}
        ${timelines.length > 0 && html`<ul class="text-states rows">${timelines.map(drawTimeline)}</ul>`}
      </section>
    `,
  );
  const overview = useOverview();
  const shown = rows.map(({ device, label, line, buckets }) => {
    return { device, label, ageS: getShortfall(line.shape ? line.at : buckets.at, charts) };
  });
  return html`
    <${Warnings} sentences=${overview ? listDeviceDelays(overview, shown) : []} />
    <${Warnings} sentences=${charts.note ? [charts.note] : []} />
    <div id="plots">${plots}</div>
    <p class="soft small">${explainParts(rows.map(({ line }) => line))} ${explainLines(charts, statistic)}</p>
    <${Table} label="Lines" columns=${buildColumns(cursorAt, statistic, onRemove)} rows=${rows} />
  `;
}

/**
 * Leave out the lines that share a plot with one of the isolated device.
 * @param {History[]} histories
 * @param {string | null} isolatedDevice
 */
function listDrawn(histories, isolatedDevice) {
  const isolated = histories.filter((history) => history.device === isolatedDevice && !hasTimeline(history));
  const names = new Set(isolated.map(({ name }) => name));
  return histories.filter((history) => isolated.includes(history) || hasTimeline(history) || !names.has(history.name));
}

function copyLink() {
  const url = new URL(location.href);
  for (const [key, value] of Object.entries(ZONE_PARAMS)) {
    url.searchParams.set(key, value);
  }
  copyText(url.href);
}

/**
 * The file has the lines, the range and the interval that are on the screen.
 * @param {{ charts: Charts }} props
 */
function ChartDownload({ charts: { histories, from, to, step } }) {
  const drawn = listDrawn(histories, useUrlParams().get(ISOLATION_KEY));
  const params = { lines: encodeLines(drawn), interval: String(step) };
  const lineCount = countOf(drawn.length, "line");
  const label = `${lineCount}: the mean, lowest and highest value of every ${describeStep(step)}`;
  return html`
    <${DownloadButton} range=${{ from, to }} selection=${{}} label=${label} contents=${[{ name: "Chart", params }]} />
  `;
}

/** @param {{ interval?: number, statistic: Statistic }} props */
function LineOptions({ interval, statistic }) {
  const chooseInterval = handleValue((value) => changeUrl(["interval"], value ? { interval: value } : {}));
  const chooseStatistic = (/** @type {Statistic} */ show) => changeUrl(["show"], show === "mean" ? {} : { show });
  return html`
    <select id="interval" aria-label="Interval" value=${String(interval ?? "")} onChange=${chooseInterval}>
      <option value="">Interval: automatic</option>
      ${INTERVALS_S.map((seconds) => html`<option value=${seconds}>Interval: ${describeInterval(seconds)}</option>`)}
    </select>
    <${Choice}
      id="statistic"
      label="Value of each interval"
      options=${STATISTICS}
      chosen=${statistic}
      onChoose=${chooseStatistic}
    />
  `;
}

/** @param {number} seconds */
function describeInterval(seconds) {
  return seconds === DAY_S ? "1 day" : describeStep(seconds);
}

/** @param {{ readings: Reading[] }} props */
function SelectionForm({ readings }) {
  const [typed, setTyped] = useState(/** @type {string | null} */ (null));
  const [outcome, setOutcome] = useState({ notes: /** @type {string[]} */ ([]), lines: "" });
  const lines = encodeLines(readings);
  /** @type {(devices: string, name?: string) => Promise<Api.SelectedReadings>} */
  const select = (devices, name = "") => get("selected-readings", { devices, name, lines });
  const { data: offers } = useRequest(typed === null ? null : () => select(typed), [typed]);

  const add = handleSubmit(async ({ devices, name }) => {
    const { data, error } = await settle(select(devices, name.trim()));
    if (!data?.count) {
      setOutcome({ notes: [error?.message || data?.problem || "No selected device has readings."], lines });
      return;
    }
    const result = addSelection(readings, data, name.trim());
    chooseReadings(result.readings);
    if (result.notes.length) {
      showToast(result.notes[0]); // The new lines may push the notice off the screen.
    }
    setOutcome({ notes: [data.problem, ...result.notes].filter(Boolean), lines: encodeLines(result.readings) });
  });
  const listOptions = (/** @type {string[]} */ texts = []) => texts.map((text) => html`<option value=${text} />`);
  const notes = outcome.lines === lines && outcome.notes.length ? [outcome.notes.join(" ")] : [];
  return html`
    <form class="bar" id="add-selection" onSubmit=${add} onFocusIn=${() => setTyped(typed ?? "")}>
      <input
        class="grow"
        list="selectors"
        name="devices"
        size="44"
        placeholder="Or several devices: all, plug-*, site=north"
        aria-label="Devices to add"
        autocomplete="off"
        required
        onInput=${handleValue(setTyped)}
      />
      <datalist id="selectors">${listOptions(offers?.selectors)}</datalist>
      <input
        list="names"
        name="name"
        placeholder="Their reading"
        aria-label="Their reading"
        autocomplete="off"
        required
      />
      <datalist id="names">${listOptions(offers?.readings)}</datalist>
      <button>Add all</button>
    </form>
    <${Warnings} id="left-out" sentences=${notes} />
  `;
}

/** @param {{ readings: Reading[], offered: Offer[], onType: (text: string) => void }} props */
function AddForm({ readings, offered, onType }) {
  const findOffer = (/** @type {string} */ text) =>
    offered.find((offer) => [offer.text, nameReading(offer)].includes(text.trim()));
  const add = handleSubmit(({ reading: text }, form) => {
    const reading = findOffer(text);
    if (!reading) {
      showToast("No reading has that name. Pick one from the list.");
    } else if (readings.length === LINES_MAX) {
      showToast("A chart can have at most twelve lines. Remove one first.");
    } else {
      chooseReadings([...readings.filter((other) => nameReading(other) !== nameReading(reading)), reading]);
      form.reset();
    }
  });
  const search = handleValue((text) => findOffer(text) || onType(text));
  return html`
    <form class="bar" id="add" onSubmit=${add}>
      <input
        class="grow"
        list="offered"
        name="reading"
        size="44"
        placeholder="Add a reading: device, then its name"
        aria-label="Add a reading"
        autocomplete="off"
        onInput=${search}
      />
      <datalist id="offered">${offered.map(({ text }) => html`<option value=${text} />`)}</datalist>
      <button>Add</button>
    </form>
  `;
}

/**
 * If the URL selects nothing when the page opens, show two readings of a device, preferably one that is not silent.
 * @param {Api.ListedDevice[] | undefined} devices
 */
function useDefaultReadings(devices) {
  const [isChosen, setChosen] = useState(new URLSearchParams(location.search).has("d"));
  useLayoutEffect(() => {
    const candidates = devices?.filter(({ readings }) => readings.length) ?? [];
    const first = candidates.find(({ silent }) => !silent) ?? candidates.at(0);
    if (first && !isChosen) {
      setChosen(true);
      chooseReadings(first.readings.slice(0, 2).map((name) => ({ device: first.device, name })));
    }
  }, [devices]);
}

/**
 * The legend may be below the screen, so the title names the device if there is only one.
 * @param {History[]} histories
 */
function chooseTitle(histories) {
  return listDevices(histories).length === 1 ? `Charts: ${histories[0].label}` : "Charts";
}

/** @param {{ surplus: number, unknownCount: number }} props */
function LinkNotes({ surplus, unknownCount }) {
  const notes = [];
  if (surplus) {
    notes.push(`A chart has at most ${LINES_MAX} lines. Left out: the link’s last ${countOf(surplus, "line")}.`);
  }
  if (unknownCount) {
    notes.push(`Left out: ${countOf(unknownCount, "device")} of this link that could not be found.`);
  }
  return html`<${Warnings} id="link-notes" sentences=${notes} />`;
}

function ChartsPage() {
  const params = useUrlParams();
  const range = parseRange(params) ?? DEFAULT_RANGE;
  const names = params.getAll("r");
  const readings = params
    .getAll("d")
    .slice(0, LINES_MAX)
    .map((device, index) => ({ device, name: names[index] ?? "" }));
  const surplus = params.getAll("d").length - readings.length;
  const interval = INTERVALS_S.find((seconds) => String(seconds) === params.get("interval"));
  const [statistic] = STATISTICS.find(([key]) => key === params.get("show")) ?? STATISTICS[0];
  const [typed, setTyped] = useState("");
  /** @type {() => Promise<Api.DeviceList>} */
  const loadDevices = () => get("devices", { q: typed.replace(/[:(),]/g, " "), rows: 12 });
  const list = useRequest(loadDevices, [typed]);
  const load = readings.length ? () => loadCharts(readings, range, interval) : null;
  const charts = useRequest(load, [JSON.stringify([readings, range, interval])], {
    refreshS: getRefreshInterval(range),
  });
  useDefaultReadings(list.data?.devices);
  const loaded = load ? charts.data : undefined;
  const shown = loaded?.charts;
  const title = chooseTitle(shown?.histories ?? []);
  usePageTitle(title);

  // The lines of unknown devices have no button to remove them, so the next edit drops them from the link.
  const unknownDevices = loaded?.unknownDevices ?? [];
  const known = omitDevices(readings, unknownDevices);
  const offered = list.data?.devices.flatMap(listOffers) ?? [];
  const remove = (/** @type {Reading} */ removed) =>
    chooseReadings(known.filter((other) => nameReading(other) !== nameReading(removed)));
  const hint =
    list.data?.count === 0 && !typed
      ? html`No device has sent anything yet. ${!isLimited && html`<a href="./">Show the first steps</a>`}`
      : "No line yet. Add a reading below.";
  return html`
    <div class="top"><h1>${safeText(title)}</h1><p class="soft" id="span">${describeRange(range, interval)}</p></div>
    <div class="bar"><${RangePicker} range=${range} interval=${interval} /></div>
    <div class="bar">
      <${LineOptions} interval=${interval} statistic=${statistic} />
      <div class="bar end">
        ${shown && html`<${ChartDownload} charts=${shown} />`}
        <${Button} id="copy-link" onClick=${copyLink}>Copy link<//>
      </div>
    </div>
    <section id="lines">
      <${LinkNotes} surplus=${surplus} unknownCount=${unknownDevices.length} />
      ${load && html`<${ErrorNotice} error=${charts.error} reload=${charts.reload} />`}
      ${shown && html`<${ChartsAndTable} charts=${shown} statistic=${statistic} onRemove=${remove} />`}
      ${!known.length && list.data && html`<p class="soft">${hint}</p>`}
      <${ErrorNotice} error=${list.error} reload=${list.reload} />
      <${AddForm} readings=${known} offered=${offered} onType=${setTyped} />
      <${SelectionForm} readings=${known} />
    </section>
  `;
}

showPage(ChartsPage);
