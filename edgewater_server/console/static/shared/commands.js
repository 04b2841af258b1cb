// The shell commands that pages suggest.

import { copyText } from "./messages.js";
import { html } from "./preact.js";
import { status } from "./status.js";
import { useStore } from "./store.js";
import { Button } from "./widgets.js";

/** @param {string} word */
export function quoteForShell(word) {
  return /^[\w.:@%+/-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/**
 * Add the option --dir to a command, unless the stack is in the default directory.
 * @param {string} command
 */
export function withDirectory(command) {
  const directory = status.value.overview?.directory ?? "edgewater-data";
  return directory === "edgewater-data" ? command : `${command} --dir ${quoteForShell(directory)}`;
}

/** @param {{ text: string }} props */
export function Command({ text }) {
  return html`
    <div class="command">
      <code>${text}</code>
      <${Button} class="plain" onClick=${() => copyText(text)}>Copy<//>
    </div>
  `;
}

/**
 * A command for this console's stack.
 * @param {{ text: string }} props
 */
export function StackCommand({ text }) {
  useStore(status);
  return html`<${Command} text=${withDirectory(text)} />`;
}
