// The jobs page: running jobs, failing steps, the plan and lag of each table, and dead letters.

import { get } from "../shared/api.js";
import { Command, quoteForShell, StackCommand } from "../shared/commands.js";
import { useRequest } from "../shared/hooks.js";
import { countOf, formatDuration, formatFixed, formatRate } from "../shared/numbers.js";
import { showPage } from "../shared/page.js";
import { html, useState } from "../shared/preact.js";
import { Table } from "../shared/table.js";
import { joinWith, moment, onPhone, safeLines, safeText, soft } from "../shared/text.js";
import { ErrorNotice } from "../shared/widgets.js";

/** @import { Column } from "../shared/table.js" */

const USUAL_LAG_BATCHES = 100;
const DEFAULT_JOB = "readings";
const KINDS = { view: "view", batch: "step", keyed: "stored or key= step", stored: "stored", final: "final" };

/** @param {Api.JobTable} table */
function getProblemKind(table) {
  return table.is_paused ? "paused" : "failing";
}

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
    return html`<span class="bad">${getProblemKind(table)}</span>`;
  }
  if (table.waiting_for.length) {
    return ["waiting for ", safeText(table.waiting_for.join(", "))];
  }
  if (table.backfill) {
    return describeBackfill(table.backfill);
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
    { level: "bad", words: `is ${getProblemKind(table)}`, text: table.problem },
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

/** @param {Api.Job} job */
function listStepNotices({ job, failing }) {
  return failing.map(
    ({ step, batches, at, last_error: error }) => html`
      <div class="notice bad">
        <h2>Step ${safeText(step)} of job ${safeText(job)} is failing</h2>
        <p class="soft">${countOf(batches, "dead letter")}, last at ${moment(at)}. Fix and save the job's file.</p>
        <pre>${safeLines(error)}</pre>
      </div>
    `,
  );
}

/** @param {{ id: string, job: string | null }} props */
function ReplayAdvice({ id, job }) {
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

/** @param {{ id: string, job: string | null }} props */
function DeadLetter({ id, job }) {
  /** @type {() => Promise<{ text: string }>} */
  const load = () => get("letter", { id });
  const { data, error, reload } = useRequest(load, []);
  return html`
    <div class="inside">
      <p class="soft">The newest one:</p>
      <${ErrorNotice} error=${error} reload=${reload} />
      ${data && html`<pre>${safeLines(data.text)}</pre>`}
      <${ReplayAdvice} id=${id} job=${job} />
      <p class="soft">Or delete this one without processing it:</p>
      <${StackCommand} text="edgewater dead-letters discard ${quoteForShell(id)}" />
    </div>
  `;
}

/** @param {{ group: Api.DeadLetterGroup }} props */
function DeadLetterGroup({ group: { reason, count, job, devices, last, newest } }) {
  const [shownId, setShownId] = useState("");
  const facts = [
    countOf(count, "dead letter"),
    job && ["job ", safeText(job)],
    devices.length === 1 && ["device ", safeText(devices[0])],
    devices.length > 1 && countOf(devices.length, "device"),
    ["last ", moment(last) ?? "unknown"],
  ];
  return html`
    <details onToggle=${() => setShownId(shownId || newest)}>
      <summary><span>${safeText(reason || "no reason")}</span>${soft(joinWith(", ", facts.filter(Boolean)))}</summary>
      ${shownId && html`<${DeadLetter} id=${shownId} job=${job} />`}
    </details>
  `;
}

/** @param {{ letters: Api.Jobs["letters"] }} props */
function DeadLetters({ letters: { groups, count, shown } }) {
  const items = groups.map(
    (group) => html`<li key="${group.job} ${group.reason}"><${DeadLetterGroup} group=${group} /></li>`,
  );
  return html`
    <section id="letters">
      <h2>Dead letters</h2>
      <p class="soft">Data that could not be written, with the reason. It is kept until you replay or discard it.</p>
      ${count ? html`<ul class="letters">${items}</ul>` : html`<p>None. All received data was written.</p>`}
      ${count > shown && html`<p class="soft">Showing the newest ${formatFixed(shown)} of ${formatFixed(count)}.</p>`}
    </section>
  `;
}

function JobsPage() {
  /** @type {() => Promise<Api.Jobs>} */
  const load = () => get("jobs");
  const { data, error, reload } = useRequest(load, [], { refreshS: 10 });
  if (!data) {
    return html`<h1 id="title">Jobs</h1><${ErrorNotice} error=${error} reload=${reload} />`;
  }
  const { jobs, tables, letters } = data;
  const failing = [...jobs.filter((job) => job.failing.length), ...tables.filter((table) => table.problem)];
  const failingCount = new Set(failing.map(({ job }) => job)).size;
  const notices = [...jobs.flatMap(listStepNotices), ...tables.flatMap(listTableNotices)];
  return html`
    <h1 id="title">${failingCount ? countOf(failingCount, "job is failing", "jobs are failing") : "Jobs"}</h1>
    ${notices.length > 0 && html`<section id="problems">${notices}</section>`}
    <section id="jobs">
      <${Table} label="Jobs" columns=${JOB_COLUMNS} rows=${jobs} empty="No job is running." />
      <details>
        <summary>Write a job</summary>
        <p class="soft">A job derives tables from rows as they arrive. This command creates a commented template:</p>
        <${Command} text="edgewater jobs new energy" />
      </details>
    </section>
    <section id="tables">
      <h2>Tables</h2>
      <${Table} label="Tables" columns=${TABLE_COLUMNS} rows=${tables} empty="No job defines a table." />
    </section>
    <${DeadLetters} letters=${letters} />
  `;
}

showPage(JobsPage);
