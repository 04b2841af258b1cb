// The import page: upload a file, preview it, answer questions about its format, and import it.

import { get, pause, send, submit, whileLoading } from "../../shared/api.js";
import { StackCommand } from "../../shared/commands.js";
import { formatSize, handleFiles } from "../../shared/files.js";
import { settle, useRequest, useWindowEvent } from "../../shared/hooks.js";
import { attempt } from "../../shared/messages.js";
import { countOf } from "../../shared/numbers.js";
import { showPage } from "../../shared/page.js";
import { html, useLayoutEffect, useState } from "../../shared/preact.js";
import { useUser } from "../../shared/status.js";
import { safeLines, safeText } from "../../shared/text.js";
import { changeUrl, getDeviceUrl, useUrlParams } from "../../shared/url.js";
import { Button, ErrorNotice } from "../../shared/widgets.js";
import { describeRows, EncodingInput, FormatQuestion, OverlapQuestion, Preview } from "./preview.js";

/** @import { Actions } from "./preview.js" */

const POLL_S = 0.3;
const BUSY_STATES = ["coming", "reading", "importing"];

/**
 * Follow an upload until its current step has finished. `follow` starts again after the next step has begun.
 * @param {string | null} id
 */
function useUpload(id) {
  const [outcome, setOutcome] = useState(/** @type {{ data?: Api.Upload, error?: Error }} */ ({}));
  const [steps, setSteps] = useState(0);
  useLayoutEffect(() => {
    let isCurrent = true;
    const poll = async () => {
      const next = await settle(
        /** @type {Promise<Api.Upload>} */ (whileLoading(get(`import/${encodeURIComponent(id ?? "")}`))),
      );
      if (isCurrent) {
        setOutcome(next);
        if (BUSY_STATES.includes(next.data?.state ?? "")) {
          pause(POLL_S).then(poll);
        }
      }
    };
    if (id) {
      poll();
    }
    return () => {
      isCurrent = false;
    };
  }, [id, steps]);
  return { ...outcome, follow: () => setSteps((count) => count + 1) };
}

/** @param {File[]} files */
async function uploadFiles(files) {
  if (files.length > 1) {
    throw new Error("Upload one file at a time. For several files or a folder, use: edgewater import FOLDER");
  }
  for (const file of files) {
    const { id } = await submit("file", { name: file.name, bytes: file.size });
    changeUrl(["id"], { id });
    await send(
      `do/file/${id}`,
      {},
      { method: "POST", headers: { "content-type": "application/octet-stream" }, body: file },
    );
  }
}

/** @param {{ hasFile: boolean, onFailure: (error?: Error) => void }} props */
function DropZone({ hasFile, onFailure }) {
  const [isOver, setOver] = useState(false);
  const upload = async (/** @type {File[]} */ files) => {
    onFailure(undefined);
    onFailure((await settle(uploadFiles(files))).error);
  };
  useWindowEvent("dragleave", () => setOver(false));
  useWindowEvent("dragover", (event) => {
    event.preventDefault();
    setOver(true);
  });
  useWindowEvent("drop", (event) => {
    event.preventDefault();
    setOver(false);
    const items = [...(event.dataTransfer?.items ?? [])];
    if (items.some((item) => item.webkitGetAsEntry()?.isDirectory)) {
      onFailure(new Error("A folder cannot be uploaded. To import all its files, use: edgewater import FOLDER"));
    } else {
      upload([...(event.dataTransfer?.files ?? [])]);
    }
  });
  return html`
    <label class="drop ${hasFile ? "chosen" : ""} ${isOver ? "over" : ""}" id="drop">
      <span>Drop a file here: CSV, JSON, Parquet or Excel, compressed or not</span>
      <input class="unseen" type="file" id="file" onChange=${handleFiles(upload)} />
      <span class="button">Choose a file</span>
    </label>
  `;
}

/**
 * The rows are in the message log. The links appear once the tables have the device.
 * @param {{ file: Api.Upload, preview: Api.FilePreview }} props
 */
function Imported({ file, preview }) {
  const deviceColumn = preview.columns.find(({ meaning }) => meaning === "device");
  const device = file.device || preview.device || String(deviceColumn?.lands ?? "");
  /** @type {() => Promise<Api.DeviceList>} */
  const load = () => get("devices", { q: device, rows: 1000 });
  const { data, error } = useRequest(load, [], { refreshS: 1 });
  const isListed = data?.devices.some((item) => item.device === device);
  const links = html`
    <a class="button" href=${getDeviceUrl(device)}><span>Show ${safeText(device)}</span></a>
    <a class="button" href="devices.html">Show all devices</a>
  `;
  return html`
    <pre>${safeLines(file.said)}</pre>
    <${ErrorNotice} error=${error} />
    <p class="bar" role="status">${isListed ? links : "The rows will be in the tables in a few seconds."}</p>
  `;
}

/**
 * @param {string} text
 * @param {number | null} share
 */
function progress(text, share) {
  const bar =
    share == null
      ? html`<progress key="unknown" aria-label=${text} />`
      : html`<progress value=${share} aria-label=${text} />`;
  return html`<p role="status">${text}</p>${bar}`;
}

/**
 * Return the words beside the file's name, and the content below it.
 * @param {Api.Upload} file
 * @param {Actions} actions
 * @returns {[string, Children]}
 */
function describeUpload(file, actions) {
  const { state, found } = file;
  const size = formatSize(file.bytes);
  const failure = state === "failed" && html`<${ErrorNotice} error=${{ message: file.said }} />`;
  if (state === "coming") {
    return [size, progress("Uploading", file.bytes ? file.came / file.bytes : null)];
  }
  if ("columns" in found) {
    if (state === "importing") {
      return [countOf(found.rows, "row"), progress(file.said || "Starting", file.share)];
    }
    if (state === "imported") {
      return ["All rows are stored in the log", html`<${Imported} file=${file} preview=${found} />`];
    }
    const notice = file.overlap ? html`<${OverlapQuestion} question=${file.overlap} actions=${actions} />` : failure;
    return [describeRows(found), html`${notice}<${Preview} file=${file} preview=${found} actions=${actions} />`];
  }
  if (state === "reading") {
    return [size, progress("Reading the whole file to detect its format", null)];
  }
  if (found.question) {
    return [size, html`<${FormatQuestion} question=${found.question} actions=${actions} />`];
  }
  return [size, [failure, ...listRemedies(file, actions)]];
}

/**
 * Return the inputs that may help with a file that could not be read.
 * @param {Api.Upload} file
 * @param {Actions} actions
 * @returns {Children[]}
 */
function listRemedies(file, actions) {
  const options = Object.entries(file.options).filter(([, value]) => value.length);
  const cleared = Object.fromEntries(options.map(([key, value]) => [key, Array.isArray(value) ? [] : ""]));
  const resetButton = html`<p><${Button} onClick=${() => actions.setOptions(cleared)}>Reset the options<//></p>`;
  // UTF-16 without a byte order mark can be valid UTF-8, so it fails without a question about its encoding.
  const encodingInput = html`<div class="answers"><${EncodingInput} file=${file} actions=${actions} /></div>`;
  return [file.said.includes("--encoding") && encodingInput, options.length > 0 && resetButton];
}

/** @param {{ id: string }} props */
function Upload({ id }) {
  const { data: file, error, follow } = useUpload(id);
  if (!file) {
    return html`<${ErrorNotice} error=${error} />`;
  }
  const change = (/** @type {string} */ action, /** @type {object} */ body) =>
    attempt("The console refused this.", async () => {
      await submit(`${action}/${encodeURIComponent(id)}`, body);
      follow();
    });
  const [detail, content] = describeUpload(file, {
    setOptions: (more, device = file.device) => change("plan", { device, options: { ...file.options, ...more } }),
    startImport: (overlap = "") => change("import", { overlap }),
  });
  return html`<div class="bar"><h2>${safeText(file.name)}</h2><span class="soft">${detail}</span></div>${content}`;
}

function ImportPage() {
  const id = useUrlParams().get("id");
  const isViewer = useUser()?.role === "look";
  const [failure, setFailure] = useState(/** @type {Error | undefined} */ (undefined));
  const viewerNote = html`
    <p>You are a viewer. An editor can import a file here, or with this command:</p>
    <${StackCommand} text="edgewater import FILE" />
  `;
  return html`
    <div class="top">
      <h1>Import</h1>
      <p class="soft">Import a file's rows as if devices had sent them. You see a preview first.</p>
    </div>
    <section id="choose">
      ${isViewer ? viewerNote : html`<${DropZone} hasFile=${!!id} onFailure=${setFailure} />`}
    </section>
    <section id="found">
      <${ErrorNotice} error=${failure} />
      ${id && !failure && !isViewer && html`<${Upload} key=${id} id=${id} />`}
    </section>
  `;
}

showPage(ImportPage);
