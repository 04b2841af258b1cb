// The form for a device's entry in the registry.

import { submit } from "../../shared/api.js";
import { quoteForShell, StackCommand, withDirectory } from "../../shared/commands.js";
import { ErrorNotice, handleSubmit } from "../../shared/controls.js";
import { settle } from "../../shared/hooks.js";
import { showToast } from "../../shared/messages.js";
import { html, useState } from "../../shared/preact.js";
import { useIsEditor } from "../../shared/status.js";
import { safeText } from "../../shared/text.js";

const UNITS_OFFERED = 10;
const ADDED_FIELD = "="; // No key of the registry can have this name.

/**
 * @param {string} device
 * @param {string[][]} pairs
 */
function buildCommand(device, pairs) {
  const settings = pairs.map((pair) => pair.map(quoteForShell).join("="));
  return `edgewater devices set ${quoteForShell(device)} ${settings.join(" ")}`;
}

/** @param {{ device: Api.Device, onSaved: () => void }} props */
export function RegistryForm({ device: { device, register = {}, values }, onSaved }) {
  const isEditor = useIsEditor();
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));
  const numbers = values.filter((item) => typeof item.value === "number").slice(0, UNITS_OFFERED);
  const keys = [
    ...new Set(["name", "site", "owner", ...Object.keys(register), ...numbers.map(({ name }) => `${name}.unit`)]),
  ];

  const save = handleSubmit(async (fields, form) => {
    const changed = keys.filter((key) => fields[key] !== (register[key] ?? ""));
    const pairs = changed.map((key) => [key, fields[key].trim()]);
    const [addedKey, ...addedValue] = fields[ADDED_FIELD].split("=");
    if (addedKey && !addedValue.length) {
      setError(new Error("Write a key and its value, like temperature.high=80"));
      return;
    }
    if (addedKey) {
      pairs.push([addedKey.trim(), addedValue.join("=").trim()]);
    }
    if (!pairs.length) {
      return;
    }
    const outcome = await settle(submit("register", { device, values: Object.fromEntries(pairs) }));
    setError(outcome.error);
    if (!outcome.error) {
      form.reset();
      onSaved();
      showToast("Saved", withDirectory(buildCommand(device, pairs)));
    }
  });

  // The inputs have only default values, so that a refresh of the page keeps what is being typed.
  const rows = keys.map(
    (key) => html`
      <div key=${key}>
        <dt>${safeText(key)}</dt>
        <dd><input name=${key} aria-label=${key} defaultValue=${register[key] ?? ""} readonly=${!isEditor} /></dd>
      </div>
    `,
  );
  const addedRow = html`
    <div>
      <dt>add</dt>
      <dd><input name=${ADDED_FIELD} aria-label="Another key and its value" placeholder="label.kind=pump" /></dd>
    </div>
  `;
  const command = html`<${StackCommand} text=${buildCommand(device, [["site", "north"]])} />`;
  return html`
    <section>
      <h2>Details</h2>
      <form id="register" onSubmit=${save}>
        <dl class="facts edit">${rows}${isEditor && addedRow}</dl>
        <${ErrorNotice} error=${error} />
        ${isEditor ? html`<button class="main">Save</button>` : command}
      </form>
    </section>
  `;
}
