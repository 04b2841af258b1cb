// A dialog that searches devices, together with other entries that its user provides.

import { get } from "./api.js";
import { useRequest } from "./hooks.js";
import { formatFixed } from "./numbers.js";
import { html, useState } from "./preact.js";
import { safeText } from "./text.js";
import { Button, Dialog, handleValue, moveFocusByArrow } from "./widgets.js";

const LISTED_MAX = 50;

/** @typedef {{ name: string, detail: string, choose: () => void }} Entry */
/** @typedef {{ entry?: Entry, problem?: string }} Suggestion */

/**
 * The arrow keys move through the entries, and Enter in the search field chooses the first.
 * @param {object} props
 * @param {string} props.id
 * @param {string} props.label
 * @param {Entry[]} props.entries They are listed before the devices, if their names match.
 * @param {(query: string) => Promise<Suggestion>} [props.suggest] It is asked what else the typed text may mean.
 * @param {string} [props.hint]
 * @param {(device: Api.ListedDevice) => void} props.onChooseDevice
 * @param {() => void} props.onClose
 */
export function SearchDialog({ id, label, entries, suggest, hint, onChooseDevice, onClose }) {
  const [text, setText] = useState("");
  const query = text.trim();
  const { data, error } = useRequest(() => search(query, suggest), [query]);
  const found = data?.query === query ? data : undefined;
  const matches = entries.filter((entry) => entry.name.toLowerCase().includes(query.toLowerCase()));
  const devices = (found?.devices ?? []).map((device) => describeDevice(device, () => onChooseDevice(device)));
  const { entry: suggested, problem } = found?.suggestion ?? {};
  const isSuggestionNew = suggested && !matches.some((entry) => entry.name === suggested.name);
  const listed = [...(isSuggestionNew ? [suggested] : []), ...matches.slice(0, LISTED_MAX), ...devices];
  const unlisted = found ? found.count - devices.length : 0;

  const choose = (/** @type {Entry | undefined} */ entry) => {
    if (entry) {
      onClose();
      entry.choose();
    }
  };
  const handleKey = (/** @type {KeyboardEvent & { currentTarget: Element }} */ event) => {
    moveFocusByArrow(event, event.currentTarget.querySelectorAll("input, button"));
    if (event.key === "Enter" && event.target instanceof HTMLInputElement) {
      event.preventDefault();
      choose(listed[0]);
    }
  };
  const items = listed.map(
    (entry) => html`
      <li><${Button} onClick=${() => choose(entry)}>${safeText(entry.name)}${safeText(entry.detail)}<//></li>
    `,
  );
  return html`
    <${Dialog} id=${id} class="search" aria-label=${label} closesOnBackdrop onClose=${onClose} onKeyDown=${handleKey}>
      <input type="search" placeholder=${label} aria-label=${label} onInput=${handleValue(setText)} />
      ${hint && html`<p class="soft small">${hint}</p>`}
      <ul>
        ${items}
        ${unlisted > 0 && html`<li class="soft">${formatFixed(unlisted)} more. Type to find them.</li>`}
        ${found && !listed.length && html`<li class="soft">${safeText(problem || "No matches.")}</li>`}
        ${error && html`<li class="bad">Devices could not be searched. ${safeText(error.message)}</li>`}
      </ul>
    <//>
  `;
}

/**
 * @param {string} query
 * @param {(query: string) => Promise<Suggestion>} [suggest]
 * @returns {Promise<Api.DeviceList & { query: string, suggestion?: Suggestion }>}
 */
async function search(query, suggest) {
  const [list, suggestion] = await Promise.all([
    get("devices", { q: query, rows: LISTED_MAX, sort: "name" }),
    suggest?.(query),
  ]);
  return { ...list, query, suggestion };
}

/**
 * @param {Api.ListedDevice} device
 * @param {() => void} choose
 * @returns {Entry}
 */
function describeDevice({ device, register, decoded_name: decodedName }, choose) {
  const name = register?.name || decodedName;
  return { name: name || device, detail: name ? device : "device", choose };
}
