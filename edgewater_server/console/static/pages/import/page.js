// The import page: upload a file, preview it, answer questions about its format, and import it.

import { get, pause, send, submit, whileLoading } from "../../shared/api.js";
import { StackCommand } from "../../shared/commands.js";
import { formatSize, handleFiles } from "../../shared/files.js";
import { settle, useRequest, useWindowEvent } from "../../shared/hooks.js";
import { countOf } from "../../shared/numbers.js";
import { showPage } from "../../shared/page.js";
import { html, useLayoutEffect, useRef, useState } from "../../shared/preact.js";
import { useUser } from "../../shared/status.js";
import { safeText } from "../../shared/text.js";
import { changeUrl, useUrlParams } from "../../shared/url.js";
import { ErrorNotice } from "../../shared/widgets.js";
import { History } from "./history.js";
import { Answers, inPageWords, MoreOptions } from "./options.js";
import { describeRows, FormatQuestion, Preview } from "./preview.js";
import { Imported, Retired, summarizeResult } from "./result.js";

/** @import { ApiError } from "../../shared/api.js" */
/** @import { Loaded } from "../../shared/hooks.js" */
/** @import { Actions } from "./preview.js" */

const POLL_S = 0.3;
const RETRY_S = 2;
/** The status of a request about an upload that has expired. */
const REFUSED = 400;
const BUSY_STATES = ["coming", "reading", "importing"];

/**
 * Follow an upload until its current step has finished, also across failed requests. `change` begins the next step.
 * @param {string} id
 */
function useUpload(id) {
  const [outcome, setOutcome] = useState(/** @type {{ data?: Api.Upload, error?: Error }} */ ({}));
  const [refusal, setRefusal] = useState(/** @type {ApiError | undefined} */ (undefined));
  const [changes, setChanges] = useState({ sent: 0, answered: 0, shown: 0 });
  const address = encodeURIComponent(id);
  const { answered } = changes;
  useLayoutEffect(() => {
    let isCurrent = true;
    const poll = async () => {
      const next = await settle(/** @type {Promise<Api.Upload>} */ (whileLoading(get(`import/${address}`))));
      if (!isCurrent) {
        return;
      }
      if (next.error && next.error.status !== REFUSED) {
        setOutcome(({ data }) => ({ data, error: next.error }));
        pause(RETRY_S).then(poll);
        return;
      }
      setOutcome(next);
      setChanges((counts) => ({ ...counts, shown: answered }));
      if (BUSY_STATES.includes(next.data?.state ?? "")) {
        pause(POLL_S).then(poll);
      }
    };
    poll();
    return () => {
      isCurrent = false;
    };
  }, [id, answered]);

  const change = async (/** @type {string} */ action, /** @type {object} */ body) => {
    setChanges((counts) => ({ ...counts, sent: counts.sent + 1 }));
    setRefusal((await settle(submit(`${action}/${address}`, body))).error);
    setChanges((counts) => ({ ...counts, answered: counts.answered + 1 }));
  };
  // If the import has begun, only the answer to its request was lost.
  const isOutdated = refusal?.status !== REFUSED && ["importing", "imported"].includes(outcome.data?.state ?? "");
  return { ...outcome, refusal: isOutdated ? undefined : refusal, change, isChanging: changes.shown < changes.sent };
}

/** @param {File[]} files */
async function uploadFiles(files) {
  if (files.length > 1) {
    throw new Error("Upload one file at a time.");
  }
  for (const file of files) {
    const { id } = await submit("file", { name: file.name, bytes: file.size });
    changeUrl(["id", "device"], { id });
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
      onFailure(new Error("A folder cannot be uploaded. Choose its files one at a time."));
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
 * @param {{ typedDevice: string | null, onDevice: (text: string) => void }} deviceField
 * @returns {[string, Children]}
 */
function describeUpload(file, actions, deviceField) {
  const { state, found, result } = file;
  const size = formatSize(file.bytes);
  const hasFailed = state === "failed" && !file.overlap;
  const failure = hasFailed && html`<${ErrorNotice} error=${{ message: inPageWords(file.said) }} />`;
  if (state === "coming") {
    return [size, progress("Uploading", file.bytes ? file.came / file.bytes : null)];
  }
  if (result) {
    return [summarizeResult(result), html`<${Imported} result=${result} />`];
  }
  if ("columns" in found) {
    if (state === "importing") {
      return [countOf(found.rows, "row"), progress(file.said || "Starting", file.share)];
    }
    const preview = html`<${Preview} file=${file} preview=${found} actions=${actions} ...${deviceField} />`;
    return [describeRows(found), [failure, preview]];
  }
  if (state === "reading") {
    return [size, progress("Reading the whole file to detect its format", null)];
  }
  const answers = html`<${Answers} file=${file} actions=${actions} />`;
  if (found.question) {
    return [size, [html`<${FormatQuestion} question=${found.question} actions=${actions} />`, answers]];
  }
  return [size, [failure, answers, html`<${MoreOptions} file=${file} actions=${actions} isOpen=${true} />`]];
}

/**
 * Return the import that an upload's result or preview speaks of, if it has been undone or replaced since.
 * @param {Api.Upload | undefined} file
 * @param {Api.PastImports | undefined} past
 */
function findRetiredImport(file, past) {
  const earlier = file && "columns" in file.found ? file.found.earlier : null;
  const id = (file?.result ?? earlier)?.id;
  return past?.imports.find((entry) => entry.id === id && ["undone", "replaced"].includes(entry.state));
}

/** @param {{ id: string, past: Loaded<Api.PastImports>, undos: number, onImportEnd: () => void }} props */
function Upload({ id, past, undos, onImportEnd }) {
  const { data: file, error, refusal, change, isChanging } = useUpload(id);
  const typedDevice = useUrlParams().get("device");
  const onDevice = (/** @type {string} */ device) => changeUrl(["device"], { device });

  // A change builds on the one before it, even if the server has not confirmed that yet.
  const options = useRef(file?.options);
  if (!isChanging) {
    options.current = file?.options;
  }
  /** @type {Actions} */
  const actions = {
    setOptions: (more) => {
      const preview = file && "columns" in file.found ? file.found : null;
      if (typedDevice == null && preview?.earlier && preview.device) {
        onDevice(preview.device); // With other options, the file may not be recognized as that device's.
      }
      options.current = { ...options.current, ...more };
      change("plan", { options: options.current });
    },
    startImport: (device, overlap = "") => change("import", { device, overlap }),
    isChanging,
    isRefused: !!refusal,
  };

  const hasEnded = file?.state === "imported" || file?.state === "failed";
  useLayoutEffect(() => {
    if (hasEnded) {
      onImportEnd();
    }
  }, [hasEnded]);

  // After an undo, on this page or elsewhere, a preview may not be true any more.
  const retired = findRetiredImport(file, past.data);
  const undosBefore = useRef(undos);
  useLayoutEffect(() => {
    const isOutdated = retired || undos !== undosBefore.current;
    if (isOutdated && file && !file.result && !BUSY_STATES.includes(file.state)) {
      actions.setOptions({});
    }
  }, [undos, retired?.id]);

  if (!file) {
    return html`<${ErrorNotice} error=${error} />`;
  }
  let [detail, content] = describeUpload(file, actions, { typedDevice, onDevice });
  if (file.result && retired) {
    [detail, content] = ["", html`<${Retired} entry=${retired} />`];
  } else if (file.result && !past.data && !past.error) {
    [detail, content] = ["", progress("Checking that the rows are still stored", null)];
  }
  return html`
    <div class="bar"><h2>${safeText(file.name)}</h2><span class="soft" id="detail">${detail}</span></div>
    <${ErrorNotice} error=${error ?? refusal} />
    ${content}
  `;
}

function ImportPage() {
  const id = useUrlParams().get("id");
  const isViewer = useUser()?.role === "look";
  const [failure, setFailure] = useState(/** @type {Error | undefined} */ (undefined));
  const [imports, setImports] = useState(0);
  const [undos, setUndos] = useState(0);
  /** @type {() => Promise<Api.PastImports>} */
  const loadPast = () => get("imports");
  const past = useRequest(loadPast, [imports + undos]);
  const viewerNote = html`
    <p>You are a viewer. An editor can import a file here, or with this command:</p>
    <${StackCommand} text="edgewater import FILE" />
  `;
  const countImport = () => setImports((count) => count + 1);
  const countUndo = () => setUndos((count) => count + 1);
  const upload = html`<${Upload} key=${id} id=${id} past=${past} undos=${undos} onImportEnd=${countImport} />`;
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
      ${id && !failure && !isViewer && upload}
    </section>
    <section id="history">
      <h2>Earlier imports</h2>
      <${History} past=${past} mayUndo=${!isViewer} onUndo=${countUndo} />
    </section>
  `;
}

showPage(ImportPage);
