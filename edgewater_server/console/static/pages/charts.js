// The charts page: one plot for each reading name, for any devices and time range. The URL holds the whole selection.

import { get } from "../shared/api.js";
import { isLimited } from "../shared/audience.js";
import { Button, ErrorNotice, handleSubmit, handleValue, Warnings } from "../shared/controls.js";
import { useRequest } from "../shared/hooks.js";
import { getValueAt, lineFromBuckets, mergeBuckets, NO_BUCKETS } from "../shared/lines.js";
import { copyText, showToast } from "../shared/messages.js";
import { clamp, formatFixed, formatValue } from "../shared/numbers.js";
import { showPage } from "../shared/page.js";
import { Plot, swatch } from "../shared/plot.js";
import { html, useLayoutEffect, useMemo, useState } from "../shared/preact.js";
import { describeRange, getShortfall, RangePicker, resolveNow, zoomTo } from "../shared/range_picker.js";
import { explainChart, getRefreshInterval } from "../shared/reading_charts.js";
import { listDeviceDelays, useOverview } from "../shared/status.js";
import { hiddenHeading, Table } from "../shared/table.js";
import { deviceLink, onPhone, safeText, soft } from "../shared/text.js";
import { zone } from "../shared/time.js";
import { parseRange } from "../shared/time_range.js";
import { changeUrl, useUrlParams } from "../shared/url.js";

/** @import { Line } from "../shared/lines.js" */
/** @import { Column } from "../shared/table.js" */
/** @import { TimeRange } from "../shared/time_range.js" */
/** @typedef {{ device: string, name: string }} Reading */
/** @typedef {Reading & { text: string }} Offer */
/** @typedef {Reading & { label: string, unit?: string, buckets: Api.Buckets, line: Line }} History */
/** @typedef {Api.Grid & { histories: History[], note?: string }} Charts */

const LINES_MAX = 12;
const DEFAULT_RANGE = { last: 86400 };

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
 * Return a device's name. If another device of the chart shares it, add the site or else the id, as panels do.
 * @param {string} device
 * @param {Api.Series} answer
 * @param {Api.Series[]} answers
 */
function labelDevice(device, { name, site }, answers) {
  const namesakes = answers.filter((other) => other.name === name);
  if (!name || namesakes.length === 1) {
    return name ?? device;
  }
  const isAloneAtSite = site && namesakes.filter((other) => other.site === site).length === 1;
  return `${name} (${isAloneAtSite ? site : device})`;
}

/**
 * @param {Reading[]} readings
 * @param {TimeRange} range
 * @returns {Promise<Charts>}
 */
async function loadCharts(readings, range) {
  const common = Object.entries({ ...resolveNow(range), zone, named: 1, points: clamp(innerWidth, 100, 800) });
  const devices = [...new Set(readings.map(({ device }) => device))];
  /** @type {Api.Series[]} */
  const answers = await Promise.all(
    devices.map((device) => {
      const names = readings.filter((reading) => reading.device === device).map(({ name }) => ["name", name]);
      return get("series", [["device", device], ...common, ...names]);
    }),
  );
  const { from, to, note } = answers[0];
  const step = Math.max(...answers.map((answer) => answer.step));
  const histories = readings.map((reading, style) => {
    const answer = answers[devices.indexOf(reading.device)];
    const own = answer.readings.find(({ name }) => name === reading.name) ?? NO_BUCKETS;
    // A device whose raw rows are incomplete has minutes where the others have seconds.
    const buckets = answer.step === step ? own : mergeBuckets(own, (at) => Math.floor(at / step) * step);
    const unit = new Map(Object.entries(answer.units ?? {})).get(reading.name);
    const label = labelDevice(reading.device, answer, answers);
    return { ...reading, label, unit, buckets, line: lineFromBuckets(buckets, from, style) };
  });
  return { from, to, step, histories, note };
}

/**
 * @param {number | null} cursorAt
 * @param {(reading: Reading) => void} onRemove
 * @returns {Column<History & { total: Api.Buckets }>[]}
 */
function buildColumns(cursorAt, onRemove) {
  const describeLine = (/** @type {History} */ { device, label, name, line }) => html`
    <span class="line">${swatch(line.style)}<span>${deviceLink(device, label)} ${soft(safeText(name))}</span></span>
  `;
  const removeButton = (/** @type {History} */ reading) => html`
    <${Button} class="plain" aria-label="Remove ${reading.label}: ${reading.name}" onClick=${() => onRemove(reading)}>
      Remove
    <//>
  `;
  const mean = (/** @type {Api.Buckets} */ { sum, count }) => (sum[0] == null ? null : sum[0] / count[0]);
  return [
    { heading: "Reading", slot: "top-left", cell: describeLine },
    {
      heading: "At the cursor",
      isNumber: true,
      cell: ({ line, name }) => cursorAt && formatValue(getValueAt(line, cursorAt), [], name),
    },
    {
      heading: "Mean",
      slot: "bottom-left",
      isNumber: true,
      cell: ({ total, name }) => [onPhone("mean "), formatValue(mean(total), [], name)],
    },
    { heading: "Lowest", isNumber: true, cell: ({ total, name }) => formatValue(total.min[0], [], name) },
    { heading: "Highest", isNumber: true, cell: ({ total, name }) => formatValue(total.max[0], [], name) },
    {
      heading: "Values",
      slot: "bottom-right",
      isNumber: true,
      cell: ({ total }) => [formatFixed(total.count[0] ?? 0), onPhone(" values")],
    },
    { heading: hiddenHeading("Remove"), slot: "top-right", isNumber: true, cell: removeButton },
  ];
}

/** @param {Charts} charts */
function groupByName({ histories, from, to }) {
  return [...new Set(histories.map(({ name }) => name))].map((name) => {
    const members = histories.filter((history) => history.name === name);
    const units = [...new Set(members.map(({ unit }) => unit).filter(Boolean))].join(", ");
    return { name, units, data: { lines: members.map(({ line }) => line), from, to } };
  });
}

/** @param {{ charts: Charts, onRemove: (reading: Reading) => void }} props */
function ChartsAndTable({ charts, onRemove }) {
  const [cursorAt, setCursorAt] = useState(/** @type {number | null} */ (null));
  const groups = useMemo(() => groupByName(charts), [charts]);
  const rows = useMemo(
    () => charts.histories.map((item) => ({ ...item, total: mergeBuckets(item.buckets, () => 0) })),
    [charts],
  );
  const plots = groups.map(
    ({ name, units, data }) => html`
      <section key=${name}>
        <h2>${safeText(name)} ${soft(safeText(units))}</h2>
        <${Plot} label="${name} over time" data=${data} onZoom=${zoomTo} onCursor=${setCursorAt} />
      </section>
    `,
  );
  const overview = useOverview();
  const shown = rows.map(({ device, label, line }) => ({ device, label, ageS: getShortfall(line.at, charts) }));
  return html`
    <${Warnings} sentences=${overview ? listDeviceDelays(overview, shown) : []} />
    <${Warnings} sentences=${charts.note ? [charts.note] : []} />
    <div id="plots">${plots}</div>
    <p class="soft small">${explainChart(charts.step)} Drag to zoom in, and press Escape to go back.</p>
    <${Table} label="Lines" columns=${buildColumns(cursorAt, onRemove)} rows=${rows} />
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

function ChartsPage() {
  const params = useUrlParams();
  const range = parseRange(params) ?? DEFAULT_RANGE;
  const names = params.getAll("r");
  const readings = params
    .getAll("d")
    .slice(0, LINES_MAX)
    .map((device, index) => ({ device, name: names[index] ?? "" }));
  const [typed, setTyped] = useState("");
  /** @type {() => Promise<Api.DeviceList>} */
  const loadDevices = () => get("devices", { q: typed.replace(/[:(),]/g, " "), rows: 12 });
  const list = useRequest(loadDevices, [typed]);
  const load = readings.length ? () => loadCharts(readings, range) : null;
  const charts = useRequest(load, [JSON.stringify([readings, range])], { refreshS: getRefreshInterval(range) });
  useDefaultReadings(list.data?.devices);

  const offered = list.data?.devices.flatMap(listOffers) ?? [];
  const remove = (/** @type {Reading} */ removed) =>
    chooseReadings(readings.filter((other) => nameReading(other) !== nameReading(removed)));
  const hint =
    list.data?.count === 0 && !typed
      ? html`No device has sent anything yet. ${!isLimited && html`<a href="./">Show the first steps</a>`}`
      : "No line yet. Add a reading below.";
  return html`
    <div class="top"><h1>Charts</h1><p class="soft" id="span">${describeRange(range)}</p></div>
    <div class="bar">
      <${RangePicker} range=${range} />
      <${Button} class="end" onClick=${() => copyText(location.href)}>Copy link<//>
    </div>
    <section id="lines">
      ${load && html`<${ErrorNotice} error=${charts.error} reload=${charts.reload} />`}
      ${load && charts.data && html`<${ChartsAndTable} charts=${charts.data} onRemove=${remove} />`}
      ${!load && list.data && html`<p class="soft">${hint}</p>`}
      <${ErrorNotice} error=${list.error} reload=${list.reload} />
      <${AddForm} readings=${readings} offered=${offered} onType=${setTyped} />
    </section>
  `;
}

showPage(ChartsPage);
