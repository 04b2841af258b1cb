// The dialog that asks before an action.

import { html } from "./preact.js";
import { Button, Dialog } from "./widgets.js";

/**
 * @param {object} props
 * @param {Children} props.question
 * @param {string} props.action
 * @param {() => void} props.onConfirm
 * @param {() => void} props.onClose
 * @param {Children} props.children
 */
export function Confirmation({ question, action, onConfirm, onClose, children }) {
  const confirm = () => {
    onClose();
    onConfirm();
  };
  return html`
    <${Dialog} id="confirm" class="question" aria-labelledby="question" onClose=${onClose}>
      <h2 id="question">${question}</h2>
      <p>${children}</p>
      <div class="bar">
        <${Button} class="end" onClick=${onClose}>Cancel<//>
        <${Button} class="main" onClick=${confirm}>${action}<//>
      </div>
    <//>
  `;
}
