// The dashboard editor: adding, arranging and removing panels, and saving. Nothing is stored until Save.

import { submit } from "../../shared/api.js";
import { getSavedRange, toRangeKeys } from "../../shared/dashboard_documents.js";
import { getDefaultSize, makeDashboardId, nameCopy, PANELS_MAX } from "../../shared/dashboard_editing.js";
import { settle, useBodyClass, useWindowEvent } from "../../shared/hooks.js";
import { showToast } from "../../shared/messages.js";
import { html, useLayoutEffect, useRef, useState } from "../../shared/preact.js";
import { loadStyles } from "../../shared/styles.js";
import { safeText } from "../../shared/text.js";
import { Button, ErrorNotice, handleValue, Warnings } from "../../shared/widgets.js";
import { ArrangeBar, EditablePanel } from "./arranging.js";
import { toDraftSource, useBoard } from "./data.js";
import { fillRows } from "./layout.js";
import { keepsSize, PanelForm } from "./panel_form.js";
import { isUnanswered, Saver } from "./saving.js";
import { SharingChoice } from "./sharing_choice.js";
import { useView, ViewPickers } from "./toolbar.js";

/** @import { PanelActions } from "./arranging.js" */
/** @import { Selection } from "./data.js" */
/** @typedef {{ id?: string, revision?: number, dashboard: Api.Dashboard }} Original A new dashboard has no id. */
/**
 * @typedef {object} Item
 * @property {symbol} key It stays while a panel is moved and resized.
 * @property {Api.Panel} panel
 * @property {boolean} isSized Whether the panel has been saved or resized. The editor sizes the others.
 */
/** @typedef {{ item?: Item }} Form Without an item, the form adds a panel. */

// The import of this module waits for its styles, and fails without them.
await loadStyles(new URL("../../styles/dashboard_editor.css", import.meta.url));

/**
 * @param {Api.Panel} panel
 * @param {boolean} isSized
 * @returns {Item}
 */
function toItem(panel, isSized) {
  return { key: Symbol(), panel, isSized };
}

/**
 * Return the items with the sizes in which they are shown and saved.
 * @param {Item[]} items
 * @param {ReturnType<typeof useBoard>} board
 */
function layOut(items, board) {
  const boxes = items.map(({ panel, isSized }) => {
    const { result } = board.getData(panel);
    // Until the devices are known, the panel gets room for many.
    const expectedCount = panel.device ? 1 : Infinity;
    const deviceCount = result && "values" in result ? result.values.length : expectedCount;
    const { width, height } = isSized ? panel : getDefaultSize(panel.kind, panel.show, deviceCount);
    return { width, height, canGrow: !isSized };
  });
  const sizes = fillRows(boxes);
  return items.map((item, index) => ({ ...item, panel: { ...item.panel, ...sizes[index] } }));
}

/**
 * Keep the list of panels, its earlier versions, and the selected panel.
 * @param {Api.Panel[]} firstPanels
 */
function useDraft(firstPanels) {
  const [versions, setVersions] = useState(() => [firstPanels.map((panel) => toItem(panel, true))]);
  const [selectedKey, select] = useState(/** @type {symbol | undefined} */ (undefined));
  const items = versions[versions.length - 1];
  const selectedIndex = items.findIndex(({ key }) => key === selectedKey);

  // A panel that is moved in the document loses the focus, and a removed one takes it away.
  useLayoutEffect(() => {
    const panel = document.querySelector("#board > .selected");
    panel?.scrollIntoView({ block: "nearest" });
    if (versions.length > 1 && !document.activeElement?.closest("#arrange, #undo")) {
      /** @type {HTMLElement | null} */ (panel?.querySelector(".grip") ?? document.querySelector("#add"))?.focus();
    }
  }, [versions]);

  /**
   * @param {Item[]} next
   * @param {Item | undefined} selected
   */
  const change = (next, selected) => {
    setVersions([...versions, next]);
    select(selected?.key);
  };
  const undo = versions.length > 1 ? () => setVersions(versions.slice(0, -1)) : null;
  return { items, selectedIndex, select, change, undo };
}

/**
 * @param {ReturnType<typeof useDraft>} draft
 * @param {number} index
 * @param {(form: Form) => void} openForm
 * @returns {PanelActions}
 */
function buildActions({ items, select, change }, index, openForm) {
  const item = items[index];
  const others = items.toSpliced(index, 1);
  const copy = () => {
    const added = toItem(item.panel, item.isSized);
    change(items.toSpliced(index + 1, 0, added), added);
  };
  return {
    select: () => select(item.key),
    moveTo(target) {
      if (items[target] && target !== index) {
        change(others.toSpliced(target, 0, item), item);
      }
    },
    resize(panel) {
      if (panel.width !== item.panel.width || panel.height !== item.panel.height) {
        change(items.with(index, { ...item, panel, isSized: true }), item);
      }
    },
    edit: () => openForm({ item }),
    copy: items.length < PANELS_MAX ? copy : null,
    remove: () => change(others, others[index] ?? others.at(-1)),
  };
}

/**
 * @param {object} props
 * @param {ReturnType<typeof useDraft>} props.draft
 * @param {ReturnType<typeof useBoard>} props.board
 * @param {(form: Form) => void} props.openForm
 */
function EditableGrid({ draft, board, openForm }) {
  const { items, selectedIndex } = draft;
  const [targetIndex, setTargetIndex] = useState(-1);
  const panels = items.map(
    ({ key, panel }, index) => html`
      <${EditablePanel}
        key=${key}
        panel=${panel}
        index=${index}
        data=${board.getData(panel)}
        className="${index === selectedIndex ? "selected" : ""} ${index === targetIndex ? "target" : ""}"
        actions=${buildActions(draft, index, openForm)}
        onTarget=${setTargetIndex}
      />
    `,
  );
  const arrangeBar =
    selectedIndex >= 0 &&
    html`
    <${ArrangeBar}
      panel=${items[selectedIndex].panel}
      index=${selectedIndex}
      count=${items.length}
      actions=${buildActions(draft, selectedIndex, openForm)}
    />
  `;
  const isLoading = !board.error && items.some(({ panel }) => board.getData(panel).isLoading);
  return html`
    <div id="board" aria-busy=${isLoading || null}>${panels}</div>
    ${items.length < PANELS_MAX && html`<${Button} class="placeholder" onClick=${() => openForm({})}>Add a panel<//>`}
    ${arrangeBar}
    <p class="unseen" id="keys">Arrow keys move the panel, and with Shift resize it. Enter edits, Delete removes.</p>
  `;
}

/** @param {{ error: Error & { status?: number }, onSaveCopy: () => void, onDiscard: () => void }} props */
function Refusal({ error, onSaveCopy, onDiscard }) {
  useLayoutEffect(() => void scrollTo(0, 0), [error]);
  const choices = html`
    <div class="bar">
      <${Button} onClick=${onSaveCopy}>Save as a copy<//>
      <${Button} onClick=${onDiscard}>Discard my changes<//>
    </div>
  `;
  const outcome = isUnanswered(error) ? "This may not have been saved." : "Not saved.";
  return html`
    <div class="notice bad" id="refused" role="alert">
      <p><strong>${outcome}</strong> ${safeText(error.message)}</p>
      ${isUnanswered(error) && html`<p>You can save again. That makes no second dashboard.</p>`}
      ${(error.status === 409 || error.status === 404) && choices}
    </div>
  `;
}

/**
 * Return the time range and the selection that the editor shows: those of the URL, or else the dashboard's.
 * @param {Api.Dashboard} dashboard
 */
function useDraftView(dashboard) {
  const { device, site, devices } = dashboard;
  const { range, selection } = useView();
  const saved = devices ? { devices } : { device, site };
  /** @type {Selection} */
  const chosen = { device: "", site: "", ...(Object.keys(selection).length ? selection : saved) };
  return { range: range ?? getSavedRange(dashboard), selection: chosen };
}

/** @param {{ original: Original, onFinish: (id: string | undefined) => void }} props */
export function Editor({ original, onFinish }) {
  const edited = useDraft(original.dashboard.panels);
  const [newIds] = useState(() => ({ dashboard: makeDashboardId(), copy: makeDashboardId() }));
  const [saver] = useState(() => new Saver((change) => submit("save-dashboard", change)));
  const [name, setName] = useState(original.dashboard.name);
  const [isShared, setShared] = useState(original.dashboard.shared);
  const [form, setForm] = useState(/** @type {Form | null} */ (null));
  const [refusal, setRefusal] = useState(/** @type {(Error & { status?: number }) | undefined} */ (undefined));
  const [isSaving, setSaving] = useState(false);
  const isFinished = useRef(false);
  const view = useDraftView(original.dashboard);
  const board = useBoard(toDraftSource(edited.items.map(({ panel }) => panel)), view);
  const draft = { ...edited, items: layOut(edited.items, board) };
  const panels = draft.items.map(({ panel }) => panel);
  const selection = { ...view.selection, devices: view.selection.devices || undefined };
  const dashboard = {
    ...original.dashboard,
    name: name.trim(),
    ...toRangeKeys(view.range),
    ...selection,
    shared: isShared || undefined,
    panels,
  };
  const [firstText] = useState(() => JSON.stringify(dashboard));
  const hasChanges = JSON.stringify(dashboard) !== firstText;

  useBodyClass("editing", true);
  useLayoutEffect(() => document.getElementById(original.id ? "add" : "name")?.focus(), []);
  useWindowEvent("beforeunload", (event) => hasChanges && !isFinished.current && event.preventDefault());

  const finish = (id = original.id) => {
    isFinished.current = true;
    onFinish(id);
  };
  const save = async (/** @type {Original & { new_id?: string }} */ change) => {
    if (!change.dashboard.name) {
      setRefusal(new Error("Give the dashboard a name."));
      document.getElementById("name")?.focus();
      return;
    }
    setSaving(true);
    const { data: saved, error } = await settle(saver.save(change));
    setSaving(false);
    setRefusal(error);
    if (saved) {
      showToast("Saved");
      finish(saved.id);
    }
  };
  const saveDraft = () => save(original.id ? { ...original, dashboard } : { new_id: newIds.dashboard, dashboard });
  const saveCopy = () => {
    const isNameTaken = refusal?.status === 409 && dashboard.name === original.dashboard.name;
    save({
      new_id: newIds.copy,
      dashboard: isNameTaken ? { ...dashboard, name: nameCopy(dashboard.name) } : dashboard,
    });
  };
  const cancel = () => (!hasChanges || confirm("Discard your changes to this dashboard?")) && finish();
  const applyForm = (/** @type {Api.Panel} */ panel) => {
    const old = form?.item;
    const item = toItem(panel, Boolean(old?.isSized && keepsSize(old.panel, panel)));
    const index = old ? draft.items.findIndex(({ key }) => key === old.key) : draft.items.length;
    setForm(null);
    draft.change(draft.items.toSpliced(index, 1, item), item);
  };

  const { answer } = board;
  const usualLength = original.dashboard.last_s;
  const opening =
    "from" in view.range
      ? "Fixed dates are not saved, so the dashboard opens on its usual time range and these devices."
      : "The dashboard opens on this time range and these devices.";
  const panelForm = html`
    <${PanelForm}
      original=${form?.item?.panel}
      view=${view}
      answer=${answer}
      onApply=${applyForm}
      onClose=${() => setForm(null)}
    />
  `;
  return html`
    <div class="board-head">
      <div class="top">
        <h1 class="unseen">Edit the dashboard</h1>
        <input
          id="name"
          aria-label="Name of the dashboard"
          placeholder="Name of the dashboard"
          maxlength="100"
          value=${name}
          onInput=${handleValue(setName)}
        />
      </div>
      <div class="bar" id="editing">
        <${Button} id="add" disabled=${panels.length >= PANELS_MAX} onClick=${() => setForm({})}>Add panel<//>
        <${Button} id="undo" disabled=${!draft.undo} onClick=${draft.undo}>Undo<//>
        <${Button} id="cancel" onClick=${cancel}>Cancel<//>
        <${Button} id="save" class="main" disabled=${isSaving} onClick=${saveDraft}>Save<//>
      </div>
    </div>
    ${answer && html`<${ViewPickers} answer=${answer} range=${view.range} usualLength=${usualLength} isEditing />`}
    <p class="soft">Select a panel to move or resize it. ${opening}</p>
    <${SharingChoice} dashboard=${dashboard} onChange=${setShared} />
    ${refusal && html`<${Refusal} error=${refusal} onSaveCopy=${saveCopy} onDiscard=${() => finish()} />`}
    <${ErrorNotice} error=${board.error} />
    <${Warnings} sentences=${answer?.note ? [answer.note] : []} />
    <${EditableGrid} draft=${draft} board=${board} openForm=${setForm} />
    ${form && panelForm}
  `;
}
