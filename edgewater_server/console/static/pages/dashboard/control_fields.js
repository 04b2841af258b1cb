// The field that chooses the controls of a panel.

import { get } from "../../shared/api.js";
import { useRequest } from "../../shared/hooks.js";
import { html } from "../../shared/preact.js";
import { safeText } from "../../shared/text.js";
import { Button, ErrorNotice, Field } from "../../shared/widgets.js";

/** @param {import("./panel_form.js").FieldProps} props */
export function ControlFields({ fields: { controls: chosen }, change }) {
  /** @type {() => Promise<{ names: string[] }>} */
  const load = () => get("control-names");
  const { data, error, reload } = useRequest(load, []);
  const buttons = [...new Set([...(data?.names ?? []), ...chosen])].map((name) => {
    const isChosen = chosen.includes(name);
    const toggle = () => change({ controls: isChosen ? chosen.filter((other) => other !== name) : [...chosen, name] });
    return html`
      <${Button} class=${isChosen ? "main" : ""} aria-pressed=${isChosen} onClick=${toggle}>${safeText(name)}<//>
    `;
  });
  const hint =
    data && !buttons.length
      ? "The project has no controls. Declare them as [controls.NAME] in its settings."
      : "Choose none to show all controls of the selected devices. The project’s settings say who may use them.";
  return html`
    <${Field} name="Controls">
      <div class="bar" id="control-names">${buttons}</div>
      <${ErrorNotice} error=${error} reload=${reload} />
      <p class="soft small">${hint}</p>
    <//>
  `;
}
