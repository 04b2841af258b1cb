// Buttons, notices and dialogs.

import { html, useLayoutEffect, useRef } from "./preact.js";
import { safeText } from "./text.js";

const SENTENCES_MAX = 2;

/** @param {Record<string, unknown>} props */
export function Button(props) {
  return html`<button type="button" ...${props} />`;
}

/**
 * A button that cannot always be used. It is not disabled with the attribute, because it would then lose the focus.
 * @param {{ isPossible: boolean, onClick: () => void }} props
 */
export function GuardedButton({ isPossible, onClick, ...props }) {
  return html`<${Button} aria-disabled=${!isPossible} onClick=${() => isPossible && onClick()} ...${props} />`;
}

/**
 * Buttons of which one is pressed.
 * @template T
 * @param {{ label: string, options: [T, Children][], chosen: T, onChoose: (key: T) => void }} props
 */
export function Choice({ label, options, chosen, onChoose, ...props }) {
  const buttons = options.map(
    ([key, text]) => html`
      <${Button} key=${key} aria-pressed=${key === chosen} onClick=${() => onChoose(key)}>${text}<//>
    `,
  );
  return html`<div class="choice" role="group" aria-label=${label} ...${props}>${buttons}</div>`;
}

/**
 * A group of controls with a visible name.
 * @param {{ name: string, children: Children }} props
 */
export function Field({ name, children }) {
  return html`
    <div class="field" role="group" aria-label=${name}>
      <span aria-hidden="true">${name}</span>
      ${children}
    </div>
  `;
}

/**
 * An error in place of the content that it kept from loading.
 * @param {{ error?: { message: string } | null, reload?: () => void }} props
 */
export function ErrorNotice({ error, reload }) {
  if (!error) {
    return null;
  }
  return html`
    <div class="notice bad" role="alert">
      ${reload && html`<p><strong>This could not be loaded.</strong></p>`}
      <pre>${error.message}</pre>
      ${reload && html`<p><${Button} onClick=${reload}>Try again<//></p>`}
    </div>
  `;
}

/**
 * A modal dialog, which is open as long as it is rendered. The focus returns to where it was.
 * @param {{ onClose: () => void, closesOnBackdrop?: boolean }} props
 */
export function Dialog({ onClose, closesOnBackdrop = false, ...props }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    return () => element?.close();
  }, []);
  const closeOnBackdrop = (/** @type {MouseEvent} */ event) => {
    if (closesOnBackdrop && event.target === dialog.current) {
      onClose();
    }
  };
  const reportClosing = () => dialog.current?.isConnected && onClose();
  return html`<dialog ref=${dialog} onClose=${reportClosing} onClick=${closeOnBackdrop} ...${props} />`;
}

/**
 * Keep a long list of warnings from pushing the page's content off the screen.
 * @param {string[]} sentences
 */
export function keepFirstSentences(sentences) {
  const others = sentences.length - SENTENCES_MAX;
  return others > 0 ? [...sentences.slice(0, SENTENCES_MAX), `And ${others} more.`] : sentences;
}

/** @param {{ sentences: string[], id?: string }} props */
export function Warnings({ sentences, id }) {
  if (!sentences.length) {
    return null;
  }
  const paragraphs = keepFirstSentences(sentences).map((text) => html`<p>${safeText(text)}</p>`);
  return html`<div class="notice warn" id=${id} role="status">${paragraphs}</div>`;
}

/**
 * Return a handler for a form's submit event that passes the form's fields to `handle`.
 * @param {(fields: Record<string, string>, form: HTMLFormElement) => void} handle
 */
export function handleSubmit(handle) {
  return (/** @type {InputEventOf<HTMLFormElement>} */ event) => {
    event.preventDefault();
    const fields = [...new FormData(event.currentTarget)].map(([name, value]) => [name, String(value)]);
    handle(Object.fromEntries(fields), event.currentTarget);
  };
}

/**
 * Return a handler for an input's event that passes its value to `handle`.
 * @param {(value: string) => void} handle
 */
export function handleValue(handle) {
  return (/** @type {InputEventOf<HTMLInputElement>} */ event) => handle(event.currentTarget.value);
}

/**
 * Move the focus among `stops` if the key is the up or the down arrow.
 * @param {KeyboardEvent} event
 * @param {Iterable<Element>} stops
 */
export function moveFocusByArrow(event, stops) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  const elements = [...stops];
  const index = document.activeElement ? elements.indexOf(document.activeElement) : -1;
  if (step && index >= 0) {
    event.preventDefault();
    /** @type {HTMLElement | undefined} */ (elements[index + step])?.focus();
  }
}
