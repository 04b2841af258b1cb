// The page of one device: its status, controls, readings, alarms, deployments, functions and registry entry.

import { get } from "../../shared/api.js";
import { isLimited } from "../../shared/audience.js";
import { usePageTitle, useRequest } from "../../shared/hooks.js";
import { countOf, formatDuration, formatFixed } from "../../shared/numbers.js";
import { loadOnDemand } from "../../shared/on_demand.js";
import { showPage } from "../../shared/page.js";
import { html } from "../../shared/preact.js";
import { RevisionsTable } from "../../shared/revisions.js";
import { listDeviceDelays, useOverview } from "../../shared/status.js";
import { Table } from "../../shared/table.js";
import {
  deviceLink,
  labelListedDevice,
  moment,
  muteNote,
  onPhone,
  safeLines,
  safeText,
  severityMark,
  soft,
} from "../../shared/text.js";
import { formatAgo, now, RECENT_S } from "../../shared/time.js";
import { ErrorNotice, Warnings } from "../../shared/widgets.js";
import { NewestValues } from "./newest_values.js";
import { Readings } from "./readings.js";
import { Tracebacks } from "./tracebacks.js";

/** @import { Column } from "../../shared/table.js" */

const REFRESH_S = 10;
const CONTROLS_REFRESH_S = 60;
const id = new URLSearchParams(location.search).get("id") ?? "";
/** The gateway that reports this device, if it is a child such as gw1~meter-7. */
const gateway = id.includes("~") ? id.split("~")[0] : "";

/** @type {Column<Api.DeviceFunction>[]} */
const FUNCTION_COLUMNS = [
  { heading: "Function", slot: "top-left", cell: (item) => safeText(item.name) },
  {
    heading: "State",
    slot: "top-right",
    cell: (item) => (item.last_error ? html`<span class="bad">failing</span>` : item.state),
  },
  { heading: "Trigger", slot: "bottom-left", cell: (item) => safeText(item.trigger) },
  { heading: "Calls", isNumber: true, cell: (item) => formatFixed(item.calls) },
  {
    heading: "Failed",
    slot: "bottom-right",
    isNumber: true,
    cell: (item) => [formatFixed(item.failed), onPhone(" failed")],
  },
];

/** @type {Column<Api.DeviceDeployment>} */
const DEPLOYMENT_COLUMN = {
  heading: "Deployment",
  cell: (item) => html`<a href="deployments.html">${safeText(item.deployment)}</a>`,
};

/** @param {Api.Device} device */
function describeSighting({ seen_at: seenAt, rows, readings, connection }) {
  if (seenAt && connection !== "sending" && now() - seenAt < RECENT_S) {
    return "Last seen less than a minute ago.";
  }
  if (seenAt) {
    return `Seen ${formatAgo(seenAt)}.`;
  }
  return rows || readings.length ? "Last seen at an unknown time." : "This device has sent no data.";
}

/** @param {{ device: Api.Device }} props */
function StatusLine({ device }) {
  const overview = useOverview();
  const seen = describeSighting(device);
  if (device.trouble) {
    const symbol = severityMark(device.severity ?? null);
    const mute = muteNote(device.muted_until);
    return html`<p>${symbol}<strong>${safeText(device.trouble)}</strong>${mute}. ${soft(seen)}</p>`;
  }
  if (device.connection === "offline") {
    return html`<p class="soft">Offline, which is expected of this device. ${seen}</p>`;
  }
  const shown = device.values.map(({ at }) => ({ device: id, label: "This device", ageS: now() - (at ?? now()) }));
  const shownOfGateway = gateway ? shown.map((value) => ({ ...value, device: gateway, label: "Its gateway" })) : [];
  const delays = overview ? listDeviceDelays(overview, [...shown, ...shownOfGateway]) : [];
  const isSending = device.connection === "sending" && !delays.length;
  return html`<p class="soft">${isSending && "Sending as expected. "}${seen}</p><${Warnings} sentences=${delays} />`;
}

/**
 * A sensor that publishes plain MQTT has no agent, and neither has a device of an imported file.
 * @param {Api.Device} device
 */
function hasKnownAgent({ heard, functions }) {
  return !gateway && (functions.length > 0 || Boolean(heard?.agent_version) || heard?.backlog_batches != null);
}

/** @param {Api.Device} device */
function explainNoFunctions(device) {
  if (gateway) {
    return "None. A function on its gateway reports this device.";
  }
  return hasKnownAgent(device)
    ? "None run in this project's edgewater up. For those of a separate agent, run on its device: sudo edgewater doctor"
    : "None are known. No agent has reported from this device.";
}

/** @param {{ device: Api.Device }} props */
function Functions({ device }) {
  const { functions } = device;
  const empty = explainNoFunctions(device);
  return html`
    <section id="functions">
      <h2>Functions</h2>
      <${Table} label="Functions" columns=${FUNCTION_COLUMNS} rows=${functions} empty=${empty} />
      ${functions.map((item) => item.last_error && html`<pre>${safeLines(item.last_error)}</pre>`)}
    </section>
  `;
}

/**
 * Opening the page costs a metered device nothing, because its tracebacks wait for a click.
 * @param {{ device: Api.Device }} props
 */
function DeviceTracebacks({ device }) {
  const isFailing = device.trouble_cause === "function" || device.functions.some((item) => item.last_error);
  const isAutomatic = isFailing && !device.heard?.send_interval_s;
  const canAnswer = hasKnownAgent(device) || (isFailing && !gateway);
  return canAnswer && html`<${Tracebacks} device=${id} isAutomatic=${isAutomatic} />`;
}

/** @param {{ device: Api.Device }} props */
function Facts({ device: { register, rows, seen_at: seenAt, heard } }) {
  const backlog = heard?.backlog_batches;
  const intervalS = heard?.send_interval_s || heard?.usual_s;
  const facts = {
    id: register?.name && safeText(id),
    site: isLimited && register?.site && safeText(register.site),
    gateway: !isLimited && gateway && deviceLink(gateway),
    rows: formatFixed(rows),
    seen: seenAt ? moment(seenAt) : "unknown",
    usually: intervalS && `every ${formatDuration(intervalS)}`,
    backlog: backlog != null && (backlog ? countOf(backlog, "batch", "batches") : "none"),
    dropped: heard?.rows_dropped != null && countOf(heard.rows_dropped, "row"),
    reconnects: heard?.reconnects && formatFixed(heard.reconnects),
    agent: heard?.agent_version && safeText(heard.agent_version),
    "received by": heard?.part && safeText(heard.part),
  };
  const known = Object.entries(facts).filter(([, value]) => value);
  return html`
    <section>
      <h2>Device</h2>
      <dl class="facts">${known.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>
    </section>
  `;
}

/** @param {{ data?: Api.DeviceDeployments | null, error?: Error }} props Without a controller, `data` is null. */
function Deployments({ data, error }) {
  const empty = data?.accepts
    ? "None. This device accepts deployments."
    : "None. A device accepts deployments only if its agent has the option --accept-deployments.";
  const table = html`
    <${RevisionsTable} label="Deployments" nameColumn=${DEPLOYMENT_COLUMN} rows=${data?.deployments} empty=${empty} />
  `;
  const content = error ? html`<${ErrorNotice} error=${error} />` : data && table;
  return content && html`<section id="revisions"><h2>Deployments</h2>${content}</section>`;
}

/** @param {{ targets: Api.ControlTarget[] }} props */
function Controls({ targets }) {
  return (
    targets.length > 0 && html`<section id="controls"><h2>Controls</h2><${ControlList} targets=${targets} /></section>`
  );
}

/**
 * A plug, or a device whose first deployment failed, may never have sent data.
 * @param {{ reason: string, deployments?: Api.DeviceDeployments | null, targets: Api.ControlTarget[] }} props
 */
function UnknownDevice({ reason, deployments, targets }) {
  const isDeployedTo = deployments?.accepts || Boolean(deployments?.deployments.length);
  return html`
    <div class="top">
      <h1>${isDeployedTo || targets.length ? safeText(id) : "No such device"}</h1>
      <p>${targets.length ? soft("This device has sent no data.") : safeText(reason)}</p>
    </div>
    <${Controls} targets=${targets} />
    ${isDeployedTo && html`<${Deployments} data=${deployments} />`}
    <p><a class="button" href="devices.html">Show all devices</a></p>
  `;
}

const ControlList = loadOnDemand(
  "The controls",
  async () => (await import("../../shared/control_list.js")).ControlList,
);
/** The form is at the end of the page, and customers do not get it. */
const Details = loadOnDemand("The details", async () => (await import("./registry_form.js")).RegistryForm);

function DevicePage() {
  /** @type {() => Promise<Api.Device>} */
  const loadDevice = () => get("device", { id });
  /** @type {() => Promise<Api.DeviceDeployments | null>} */
  const loadDeployments = () => get("device-deployments", { id });
  const { data: device, error, reload } = useRequest(loadDevice, [], { refreshS: REFRESH_S });
  const deployments = useRequest(isLimited ? null : loadDeployments, [], { refreshS: REFRESH_S });
  /** @type {() => Promise<Api.Controls>} */
  const loadControls = () => get("controls", { device: id });
  const controls = useRequest(loadControls, [], { refreshS: CONTROLS_REFRESH_S });
  const targets = controls.data?.controls ?? [];
  const name = (device ? labelListedDevice(device) : id) || "(no name)";
  usePageTitle(name);

  if (error?.status === 404) {
    return html`<${UnknownDevice} reason=${error.message} deployments=${deployments.data} targets=${targets} />`;
  }
  const operatorSections = html`
    <${Deployments} ...${deployments} />
    <div class="split"><${Functions} device=${device} /><${Facts} device=${device} /></div>
    <${DeviceTracebacks} device=${device} />
    <div class="split"><${Details} device=${device} reload=${reload} /></div>
  `;
  const sections = html`
    <${Readings} device=${device} />
    <${NewestValues} device=${id} />
    ${isLimited ? html`<${Facts} device=${device} />` : operatorSections}
  `;
  return html`
    <div class="top">
      <p class="soft"><a href="devices.html">Devices</a></p>
      <h1>${safeText(name)}</h1>
      ${device && html`<${StatusLine} device=${device} />`}
    </div>
    <${ErrorNotice} error=${error} reload=${reload} />
    <${Controls} targets=${targets} />
    ${device && html`<${ErrorNotice} ...${controls} />`}
    ${device && sections}
  `;
}

showPage(DevicePage);
