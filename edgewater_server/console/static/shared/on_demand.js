// Load the scripts of a component only once a page shows it.

import { useRequest } from "./hooks.js";
import { html } from "./preact.js";
import { ErrorNotice } from "./widgets.js";

/**
 * @param {string} subject What a failure says could not be loaded, such as "The controls".
 * @param {() => Promise<unknown>} load It returns the component.
 */
export function loadOnDemand(subject, load) {
  return (/** @type {object} */ props) => {
    const { data, error } = useRequest(load, []);
    const failure = error && { message: `${subject} could not be loaded. Reload the page.` };
    return data ? html`<${data} ...${props} />` : html`<${ErrorNotice} error=${failure} />`;
  };
}
