// A dashboard's page, and its wall display. The URL holds the whole view.

import { whileLoading } from "../../shared/api.js";
import { getSavedRange, NEW_DASHBOARD } from "../../shared/dashboard_documents.js";
import { settle, useBodyClass, usePageTitle, useWindowEvent } from "../../shared/hooks.js";
import { NOT_UPDATED, showToast } from "../../shared/messages.js";
import { loadOnDemand } from "../../shared/on_demand.js";
import { showPage } from "../../shared/page.js";
import { html, useLayoutEffect, useRef, useState } from "../../shared/preact.js";
import { describeRange, zoomTo } from "../../shared/range_picker.js";
import { DownloadButton } from "../../shared/readings_download.js";
import { useIsEditor, useUser } from "../../shared/status.js";
import { safeText } from "../../shared/text.js";
import { changeUrl, useUrlParams } from "../../shared/url.js";
import { Button, ErrorNotice, Warnings } from "../../shared/widgets.js";
import { useBoard } from "./data.js";
import { encodeShownLines, listDownloads } from "./downloads.js";
import { DelayBanner, WallStatus } from "./freshness.js";
import { Panel } from "./panel.js";
import { tidyOrders } from "./table_orders.js";
import { describeSelection, SELECTION_KEYS, useView, ViewPickers } from "./toolbar.js";

/** @import { TimeRange } from "../../shared/time_range.js" */
/** @import { Original } from "./editor.js" */

const POINTER_SHOWN_MS = 3000;
const ShareDialog = loadOnDemand("The dialog", async () => (await import("./share_dialog.js")).ShareDialog);

function enterWall() {
  changeUrl([], { wall: "" });
  document.documentElement.requestFullscreen?.().catch(() => showToast("Press F11 for full screen."));
}

function leaveWall() {
  changeUrl(["wall"]);
  if (document.fullscreenElement) {
    document.exitFullscreen();
  }
}

/** It appears for a moment when the pointer moves or the screen is touched. */
function LeaveWallButton() {
  const [isPointing, setPointing] = useState(false);
  const timer = useRef(/** @type {ReturnType<typeof setTimeout> | undefined} */ (undefined));
  const notePointer = () => {
    setPointing(true);
    clearTimeout(timer.current);
    timer.current = setTimeout(() => setPointing(false), POINTER_SHOWN_MS);
  };
  useBodyClass("pointing", isPointing);
  useWindowEvent("pointermove", notePointer);
  useWindowEvent("pointerdown", notePointer);
  useWindowEvent("keydown", ({ key }) => key === "Escape" && !document.querySelector("dialog[open]") && leaveWall());
  return html`<${Button} id="leave" onClick=${leaveWall}>Leave wall display<//>`;
}

/**
 * @param {object} props
 * @param {Api.DashboardData} props.answer
 * @param {import("./downloads.js").GetData} props.getData
 * @param {TimeRange} props.range
 * @param {boolean} props.focusesEdit
 * @param {() => void} props.onEdit
 */
function ViewerButtons({ answer, getData, range, focusesEdit, onEdit }) {
  const { id, dashboard, device, site, devices } = answer;
  const [isSharing, setSharing] = useState(false);
  useLayoutEffect(() => {
    if (focusesEdit) {
      document.getElementById("edit")?.focus({ preventScroll: true });
    }
  }, []);
  return html`
    <div class="bar" id="viewing">
      <${Button} id="wall" onClick=${enterWall}>Wall display<//>
      <${DownloadButton}
        range=${range}
        selection=${{ device, site, devices }}
        label=${describeSelection(answer)}
        contents=${listDownloads(answer, useView(), encodeShownLines(answer, getData, useUrlParams()))}
      />
      <${Button} id="share" onClick=${() => setSharing(true)}>Share<//>
      ${useIsEditor() && html`<${Button} id="edit" onClick=${onEdit}>Edit<//>`}
      ${isSharing && html`<${ShareDialog} id=${id} dashboard=${dashboard} onClose=${() => setSharing(false)} />`}
    </div>
  `;
}

/** @param {{ panels: Api.Panel[], board: ReturnType<typeof useBoard>, isWall: boolean }} props */
function Grid({ panels, board, isWall }) {
  const grid = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    // The type of a wall display shrinks with its number of rows, which only the browser's layout knows.
    const rows = grid.current && isWall ? getComputedStyle(grid.current).gridTemplateRows.split(" ").length : 1;
    grid.current?.style.setProperty("--rows", String(rows));
  }, [JSON.stringify(panels), isWall]);
  const isLoading = !board.error && panels.some((panel) => board.getData(panel).isLoading);
  return html`
    <div id="board" ref=${grid} aria-busy=${isLoading || null}>
      ${panels.map((panel) => html`<${Panel} panel=${panel} ...${board.getData(panel)} onZoom=${zoomTo} />`)}
    </div>
    ${!panels.length && html`<div class="empty"><p class="soft">This dashboard has no panels yet.</p></div>`}
  `;
}

/** @param {{ id: string, wasEdited: boolean, editorError?: Error, onEdit: (original: Original) => void }} props */
function Viewer({ id, wasEdited, editorError, onEdit }) {
  const view = useView();
  const board = useBoard({ id }, view);
  const { answer, error } = board;
  const isWall = useUrlParams().has("wall") && Boolean(answer);
  useBodyClass("wall", isWall);
  usePageTitle(answer?.dashboard.name);
  useLayoutEffect(() => answer && tidyOrders(view, answer), [answer]);

  if (!answer) {
    const failure = html`
      <${ErrorNotice} error=${error} reload=${error?.status !== 404 && board.reload} />
      <p><a href="dashboards.html">Show all dashboards</a></p>
    `;
    return html`<h1 id="title">Dashboard</h1>${error && html`<section id="message">${failure}</section>`}`;
  }
  const { dashboard, revision, note } = answer;
  const range = view.range ?? getSavedRange(dashboard);
  const edit = () => onEdit({ id, revision, dashboard });
  const buttons = isWall
    ? html`<div id="wall-status"><${LeaveWallButton} /><${WallStatus} board=${board} /></div>`
    : html`
      <${ViewerButtons}
        answer=${answer}
        getData=${board.getData}
        range=${range}
        focusesEdit=${wasEdited}
        onEdit=${edit}
      />
    `;
  return html`
    <div class="board-head">
      <div class="top">
        <h1 id="title">${safeText(dashboard.name)}</h1>
        <p class="soft" id="span">${isWall && [safeText(describeSelection(answer)), ", "]}${describeRange(range)}</p>
      </div>
      ${buttons}
    </div>
    ${editorError && !isWall && html`<${EditorFailure} error=${editorError} />`}
    <${DelayBanner} board=${board} />
    ${!isWall && html`<${ViewPickers} answer=${answer} range=${range} usualLength=${dashboard.last_s} />`}
    <${Warnings} sentences=${[note, error && !isWall && `${NOT_UPDATED} ${error.message}`].filter(Boolean)} />
    <${Grid} panels=${dashboard.panels} board=${board} isWall=${isWall} />
  `;
}

/** Most visits only look at a dashboard, so the editor's scripts and styles are loaded when they are needed. */
function useEditor() {
  const [{ data, error }, setOutcome] = useState(
    /** @type {{ data?: typeof import("./editor.js"), error?: Error }} */ ({}),
  );
  const loadEditor = async () => {
    const outcome = await settle(whileLoading(import("./editor.js")));
    setOutcome(outcome);
    return !outcome.error;
  };
  return { Editor: data?.Editor, error, loadEditor };
}

/**
 * Only a reload helps: a browser remembers a failed import, and after an upgrade the files have other addresses.
 * @param {{ error: Error }} props
 */
function EditorFailure({ error }) {
  return html`
    <div class="notice bad" id="no-editor" role="alert">
      <p><strong>The editor could not be loaded.</strong> The console may be unreachable, or may have been upgraded.</p>
      <pre>${error.message}</pre>
      <p><${Button} onClick=${() => location.reload()}>Reload the page<//></p>
    </div>
  `;
}

function DashboardPage() {
  const id = useUrlParams().get("id");
  const role = useUser()?.role;
  const [original, setOriginal] = useState(/** @type {Original | null} */ (id ? null : { dashboard: NEW_DASHBOARD }));
  const [wasEdited, setWasEdited] = useState(false);
  const { Editor, error, loadEditor } = useEditor();

  // The selection is saved with the dashboard, so editing starts from the saved one, and not from a device that was
  // only looked at. The time range stays, because the panels that are being edited may have no data in another.
  const setEditing = (/** @type {Original | null} */ next) => {
    changeUrl(SELECTION_KEYS);
    setOriginal(next);
    setWasEdited(true);
  };
  const startEditing = async (/** @type {Original} */ next) => {
    if (await loadEditor()) {
      setEditing(next);
    }
  };
  const finishEditing = (/** @type {string | undefined} */ savedId) => {
    if (savedId) {
      changeUrl(["id"], { id: savedId });
      setEditing(null);
    } else {
      location.assign("dashboards.html");
    }
  };
  useLayoutEffect(() => {
    if (!id && role === "look") {
      location.replace("dashboards.html");
    } else if (!id && role === "change") {
      loadEditor();
    }
  }, [role]);

  if (original && error) {
    return html`<h1 id="title">New dashboard</h1><${EditorFailure} error=${error} />`;
  }
  if (original) {
    return role === "change" && Editor && html`<${Editor} original=${original} onFinish=${finishEditing} />`;
  }
  return html`<${Viewer} key=${id} id=${id} wasEdited=${wasEdited} editorError=${error} onEdit=${startEditing} />`;
}

showPage(DashboardPage, { showsDelays: false });
