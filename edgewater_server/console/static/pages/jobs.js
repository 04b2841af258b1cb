// The jobs page: running jobs, their failures and Kafka sources, the plan and lag of each table, and dead letters.

import { get } from "../shared/api.js";
import { Command, quoteForShell, StackCommand } from "../shared/commands.js";
import { useRequest } from "../shared/hooks.js";
import { countOf, formatDuration, formatFixed, formatRate } from "../shared/numbers.js";
import { showPage } from "../shared/page.js";
import { html, useLayoutEffect, useState } from "../shared/preact.js";
import { listPipelineDelays, status } from "../shared/status.js";
import { useStore } from "../shared/store.js";
import { Table } from "../shared/table.js";
import { joinWith, moment, onPhone, safeLines, safeText, soft } from "../shared/text.js";
import { ErrorNotice, Warnings } from "../shared/widgets.js";

/** @import { Column } from "../shared/table.js" */

const USUAL_LAG_BATCHES = 100;
const DEFAULT_JOB = "readings";
const KINDS = { view: "view", batch: "step", keyed: "stored or key= step", stored: "stored", final: "final" };

/** @param {Api.Backfill} backfill */
function describeBackfill({ done, total, left_s: leftS }) {
  return html`
    <div>${Math.floor((100 * done) / total)}% of ${countOf(total, "row")}</div>
    <progress value=${done / total} aria-label="Backfill" />
    <div class="soft">${leftS == null ? "no recent progress" : `${formatDuration(leftS)} left`}</div>
  `;
}

/** @param {Api.JobTable} table */
function describeLag(table) {
  if (table.problem) {
    return html`<span class="bad">${table.is_paused ? "paused" : "failing"}</span>`;
  }
  if (table.waiting_for.length) {
    return ["waiting for ", safeText(table.waiting_for.join(", "))];
  }
  if (table.backfill) {
    return describeBackfill(table.backfill);
  }
  if (table.kind === "view") {
    // Nothing runs a view, so it is not known whether it fails on some values.
    return "runs only when read";
  }
  if (!table.is_behind) {
    return table.lag_s == null ? "" : "up to date";
  }
  return table.lag_s == null ? "first refresh pending" : `refreshed ${formatDuration(table.lag_s)} ago`;
}

/** @param {Api.Job} job */
function statusCell({ state, detail }) {
  const isWell = state === "running" && !detail;
  return html`<span class=${isWell ? "" : "bad"}>${state}${detail && [", ", safeText(detail)]}</span>`;
}

/** @param {Api.Job} job */
function describeState({ keys, queries }) {
  if (keys) {
    return countOf(keys, "key");
  }
  return queries ? countOf(queries, "query", "queries") : "";
}

/** @type {Column<Api.Job>[]} */
const JOB_COLUMNS = [
  { heading: "Job", slot: "top-left", cell: (job) => safeText(job.job) },
  { heading: "Service", cell: (job) => safeText(job.name) },
  { heading: "Status", slot: "bottom-left", cell: statusCell },
  {
    heading: "Rows/s",
    slot: "top-right",
    isNumber: true,
    cell: (job) => [formatRate(job.rows_per_s), onPhone(" rows/s")],
  },
  {
    heading: "Lag",
    slot: "below",
    isNumber: true,
    cell: ({ lag_records: lag }) => (lag ?? 0) > USUAL_LAG_BATCHES && `${formatFixed(lag)} batches`,
  },
  { heading: "State", slot: "bottom-right", cell: describeState },
];

/** @type {Column<Api.KafkaSource>[]} */
const SOURCE_COLUMNS = [
  { heading: "Topic", slot: "top-left", cell: (source) => safeText(source.topic) },
  { heading: "Mapping", slot: "bottom-right", cell: (source) => safeText(source.mapping) },
  {
    heading: "Status",
    slot: "bottom-left",
    cell: ({ state }) => html`<span class=${state === "connected" ? "" : "bad"}>${safeText(state)}</span>`,
  },
  {
    heading: "Lag",
    slot: "top-right",
    isNumber: true,
    cell: ({ lag_records: lag }) => (lag == null ? "unknown" : countOf(lag, "record")),
  },
];

/** @param {{ sources: Api.KafkaSource[] }} props */
function KafkaSources({ sources }) {
  return html`
    <section id="sources">
      <h2>Kafka sources</h2>
      <${Table} label="Kafka sources" columns=${SOURCE_COLUMNS} rows=${sources} empty="No mapping reads Kafka." />
    </section>
  `;
}

/** @type {Column<Api.JobTable>[]} */
const TABLE_COLUMNS = [
  { heading: "Table", slot: "top-left", cell: (table) => safeText(table.table) },
  { heading: "Job", cell: (table) => safeText(table.job) },
  { heading: "Kind", cell: (table) => KINDS[table.kind] },
  { heading: "Refresh", slot: "below", cell: (table) => safeText(table.refresh) },
  { heading: "Queries see", cell: (table) => safeText(table.queries_see) },
  { heading: "Lag", slot: "top-right", cell: describeLag },
];

/** @param {Api.JobTable} table */
function listTableNotices(table) {
  const notices = [
    { level: "warn", words: "has a warning", text: table.warnings.join("\n") },
    { level: "soft", words: "has a note", text: table.notes.join("\n") },
  ];
  return notices
    .filter(({ text }) => text)
    .map(
      ({ level, words, text }) => html`
      <div class="notice ${level}">
        <h2>Table ${safeText(table.table)} of job ${safeText(table.job)} ${words}</h2>
        <pre>${safeLines(text)}</pre>
      </div>
    `,
    );
}

/** @param {Api.JobFailure} failure */
function failureNotice({ title, error, advice, at, dead_letters: letters }) {
  const facts = [
    letters > 0 && `It has ${countOf(letters, "dead letter")}. `,
    at && ["Last failure: ", moment(at), ". "],
  ];
  return html`
    <div class="notice bad">
      <h2>${safeText(title)}</h2>
      ${(letters > 0 || at || advice) && html`<p class="soft">${facts}${advice}</p>`}
      <pre>${safeLines(error)}</pre>
    </div>
  `;
}

/** @param {{ id: string, source: Api.DeadLetterSource }} props */
function ReplayAdvice({ id, source: { job, mapping } }) {
  if (mapping) {
    return html`
      <p class="soft">Fix the mapping, then replay its dead letters. To see what would be written, add --dry-run:</p>
      <${StackCommand} text="edgewater dead-letters replay --mapping ${quoteForShell(mapping)}" />
    `;
  }
  if (!job || job === DEFAULT_JOB) {
    return html`
      <p class="soft">Fix the cause, then replay it. This command shows what would be written:</p>
      <${StackCommand} text="edgewater dead-letters replay ${quoteForShell(id)} --dry-run" />
    `;
  }
  return html`
    <p class="soft">Fix the job, then process its failed rows. If its file is not in the project, add --jobs FILE:</p>
    <${StackCommand} text="edgewater dead-letters replay --job ${quoteForShell(job)}" />
  `;
}

/** @param {{ newest: string, source: Api.DeadLetterSource }} props */
function DeadLetter({ newest, source }) {
  /** @type {() => Promise<{ id: string, text: string }>} */
  const load = async () => ({ ...(await get("letter", { id: newest })), id: newest });
  const { data, error, reload } = useRequest(load, [newest]);
  // While a newer one loads, the commands must still name the one that is shown.
  const id = data?.id ?? newest;
  return html`
    <div class="inside">
      <p class="soft">The newest one:</p>
      <${ErrorNotice} error=${error} reload=${reload} />
      ${data && html`<pre>${safeLines(data.text)}</pre>`}
      <${ReplayAdvice} id=${id} source=${source} />
      <p class="soft">Or delete this one without processing it:</p>
      <${StackCommand} text="edgewater dead-letters discard ${quoteForShell(id)}" />
    </div>
  `;
}

/** @param {{ group: Api.DeadLetterGroup, source: Api.DeadLetterSource }} props */
function DeadLetterGroup({ group: { reason, count, device_count: deviceCount, device, last, newest }, source }) {
  const [isOpen, setOpen] = useState(false);
  const toggle = (/** @type {{ currentTarget: HTMLDetailsElement }} */ event) => setOpen(event.currentTarget.open);
  const facts = [
    countOf(count, "dead letter"),
    deviceCount === 1 && ["device ", safeText(device)],
    deviceCount > 1 && countOf(deviceCount, "device"),
    ["last ", moment(last) ?? "unknown"],
  ];
  return html`
    <details onToggle=${toggle}>
      <summary><span>${safeText(reason || "no reason")}</span>${soft(joinWith(", ", facts.filter(Boolean)))}</summary>
      ${isOpen && html`<${DeadLetter} newest=${newest} source=${source} />`}
    </details>
  `;
}

/** @param {Api.DeadLetterSource} source */
function nameSource({ job, step, mapping }) {
  if (job) {
    return step ? `Step ${step} of job ${job}` : `Job ${job}`;
  }
  return mapping ? `Mapping ${mapping}` : "Other messages";
}

/** @param {{ count: number, listed: { count: number }[], what: string }} props */
function Unlisted({ count, listed, what }) {
  const rest = count - listed.reduce((sum, item) => sum + item.count, 0);
  return rest > 0 && html`<p class="soft">And ${formatFixed(rest)} older ${what}.</p>`;
}

/** @param {{ source: Api.DeadLetterSource }} props */
function DeadLetterSource({ source }) {
  const { count, groups } = source;
  const items = groups.map(
    (group) => html`<li key=${group.key}><${DeadLetterGroup} group=${group} source=${source} /></li>`,
  );
  return html`
    <div class="letters">
      <h3>${safeText(nameSource(source))}: ${countOf(count, "dead letter")}</h3>
      <ul>${items}</ul>
      <${Unlisted} count=${count} listed=${groups} what="with other reasons" />
    </div>
  `;
}

/** @param {{ letters: Api.Jobs["letters"] }} props */
function DeadLetters({ letters: { sources, count } }) {
  // The browser looks for the anchor of a link before this section exists.
  useLayoutEffect(() => {
    if (location.hash === "#letters") {
      document.getElementById("letters")?.scrollIntoView();
    }
  }, []);
  const items = sources.map((source) => html`<${DeadLetterSource} key=${nameSource(source)} source=${source} />`);
  return html`
    <section id="letters">
      <h2>Dead letters</h2>
      <p class="soft">Data that could not be written, with the reason. It is kept until you replay or discard it.</p>
      ${count ? items : html`<p>None. All received data was written.</p>`}
      <${Unlisted} count=${count} listed=${sources} what="from other sources" />
    </section>
  `;
}

/**
 * Whether a notice on this page has the reason for a delay. A worker that has never loaded its file names no job.
 * @param {Api.Delay} delay
 * @param {Set<string>} failingJobs
 */
function isExplained({ job, unaffected_jobs: unaffected }, failingJobs) {
  return job ? failingJobs.has(job) : [...failingJobs].some((name) => unaffected && !unaffected.includes(name));
}

/** @param {{ failingJobs: Set<string> }} props */
function Delays({ failingJobs }) {
  const { overview, isOffline } = useStore(status);
  if (!overview || isOffline) {
    return null;
  }
  const delays = overview.delays.filter((delay) => !isExplained(delay, failingJobs));
  return html`<${Warnings} id="delays" sentences=${listPipelineDelays({ ...overview, delays })} />`;
}

function JobsPage() {
  /** @type {() => Promise<Api.Jobs>} */
  const load = () => get("jobs");
  const { data, error, reload } = useRequest(load, [], { refreshS: 10 });
  if (!data) {
    return html`
      ${error && html`<${Delays} failingJobs=${new Set()} />`}
      <h1 id="title">Jobs</h1>
      <${ErrorNotice} error=${error} reload=${reload} />
    `;
  }
  const { jobs, sources, failures, tables, letters } = data;
  const failingJobs = new Set(failures.map(({ job }) => job));
  const notices = [...failures.map(failureNotice), ...tables.flatMap(listTableNotices)];
  return html`
    <${Delays} failingJobs=${failingJobs} />
    <h1 id="title">${failingJobs.size ? countOf(failingJobs.size, "job is failing", "jobs are failing") : "Jobs"}</h1>
    ${notices.length > 0 && html`<section id="problems">${notices}</section>`}
    <section id="jobs">
      <${Table} label="Jobs" columns=${JOB_COLUMNS} rows=${jobs} empty="No job is running." />
      <details>
        <summary>Write a job</summary>
        <p class="soft">A job derives tables from rows as they arrive. This command creates a commented template:</p>
        <${Command} text="edgewater jobs new energy" />
      </details>
    </section>
    ${sources.length > 0 && html`<${KafkaSources} sources=${sources} />`}
    <section id="tables">
      <h2>Tables</h2>
      <${Table} label="Tables" columns=${TABLE_COLUMNS} rows=${tables} empty="No job defines a table." />
    </section>
    <${DeadLetters} letters=${letters} />
  `;
}

showPage(JobsPage, { showsDelays: false });
