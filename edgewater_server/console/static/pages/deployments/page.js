// The deployments page: the rollout of each deployment, with buttons to pause, resume and roll back.

import { AddDevice } from "../../shared/add_device.js";
import { get, submit } from "../../shared/api.js";
import { StackCommand, withDirectory } from "../../shared/commands.js";
import { Confirmation } from "../../shared/confirmation.js";
import { settle, useRequest } from "../../shared/hooks.js";
import { describeFailedChange, failures, isUnanswered, showToast } from "../../shared/messages.js";
import { countOf } from "../../shared/numbers.js";
import { showPage } from "../../shared/page.js";
import { html, useState } from "../../shared/preact.js";
import { describeState } from "../../shared/revisions.js";
import { useIsEditor } from "../../shared/status.js";
import { useStore } from "../../shared/store.js";
import { safeText } from "../../shared/text.js";
import { Button, ErrorNotice } from "../../shared/widgets.js";
import { buildCommand, Details, REFRESH_S } from "./details.js";
import { Figures, RolloutState, StatesBar } from "./rollout.js";

const STALE_TITLE = "What follows is the last known state. Devices keep running what they have.";
const CONFIRMATIONS = { pause: "Paused", resume: "Resumed", rollback: "Rolling back" };

/** @import { ApiError } from "../../shared/api.js" */
/** @typedef {keyof typeof CONFIRMATIONS} Action */
/** @typedef {{ message: string, advice: string, command: string }} Failure */

/**
 * Whether any rollout of a deployment is in this state.
 * @param {Api.Deployment} deployment
 * @param {string} state
 */
function hasRollout({ rollout, other_rollouts: others }, state) {
  return [rollout, ...others].some((entry) => entry.state === state);
}

/** @param {Api.Deployment} deployment */
function needsAttention(deployment) {
  const { states } = deployment;
  const styles = Object.keys(states)
    .filter((state) => states[state])
    .map((state) => describeState(state).style);
  const hasStopped = hasRollout(deployment, "paused") || hasRollout(deployment, "rolled back");
  return hasStopped || styles.includes("bad") || styles.includes("warn");
}

/** @param {Api.Deployments} answer */
function describeAll({ controller, deployments }) {
  const troubled = deployments.filter(needsAttention).length;
  const active = deployments.filter((deployment) => hasRollout(deployment, "running")).length;
  if (controller === "stopped") {
    return "The controller is not running";
  }
  if (!deployments.length) {
    return "Nothing is deployed yet";
  }
  if (troubled) {
    return countOf(troubled, "deployment needs attention", "deployments need attention");
  }
  return active ? `${countOf(active, "rollout")} in progress` : countOf(deployments.length, "deployment");
}

/** @param {Api.Deployment} deployment */
function describeTargets({ targets }) {
  const kept = targets.filter(({ release }) => release != null).map(({ to }) => to);
  const removed = targets.filter(({ release }) => release == null).map(({ to }) => to);
  return (
    kept.length > 0 && [
      "to ",
      safeText(kept.join("; ")),
      removed.length > 0 && [", removed from ", safeText(removed.join("; "))],
    ]
  );
}

/** @param {Api.Deployment} deployment */
function describeRollback({ revision, rollout, undoable_revision: undoable }) {
  if (revision == null) {
    return "There is no earlier revision, so the deployment is removed from its devices.";
  }
  if (rollout.revision === undoable && rollout.state === "complete") {
    return "All devices return to the previous code and configuration at once, without a trial.";
  }
  return `The rollout ends, and the devices that it has reached return to revision ${revision}.`;
}

/** @param {{ deployment: Api.Deployment, onChange: (action: Action, revision: number) => void }} props */
function Actions({ deployment, onChange }) {
  // The question keeps the revision that was shown, so that a newer one is not rolled back by mistake.
  const [asked, setAsked] = useState(/** @type {Api.Deployment | null} */ (null));
  const { name, rollout } = deployment;
  const canRollBack = deployment.undoable_revision != null;
  const button = (/** @type {string} */ text, /** @type {() => void} */ onClick) => html`
    <${Button} aria-label="${text} ${name}" onClick=${onClick}>${text}<//>
  `;
  const question =
    asked &&
    html`
    <${Confirmation}
      question=${[`Roll back revision ${asked.undoable_revision} of `, safeText(name), "?"]}
      action="Roll back"
      onConfirm=${() => onChange("rollback", asked.rollout.revision)}
      onClose=${() => setAsked(null)}
    >
      ${describeRollback(asked)} Rows that were sent are kept.
    <//>
  `;
  return html`
    <div class="bar end">
      ${hasRollout(deployment, "running") && button("Pause", () => onChange("pause", rollout.revision))}
      ${hasRollout(deployment, "paused") && button("Resume", () => onChange("resume", rollout.revision))}
      ${canRollBack && button("Roll back", () => setAsked(deployment))}
      ${question}
    </div>
  `;
}

/**
 * After a refused rollback, the same command would be refused too, or undo a change that the user has not seen.
 * @param {Action} action
 * @param {string} name
 * @param {ApiError} error
 * @returns {Failure}
 */
function describeFailure(action, name, error) {
  const outcome = isUnanswered(error) ? "It is not known whether this arrived." : "Not changed:";
  const message = `${outcome} ${describeFailedChange(error)}`;
  if (action === "rollback" && error.status === 400) {
    const advice = "To return to another revision, take its number from the history below:";
    return { message, advice, command: `${buildCommand(action, name)} REVISION` };
  }
  return { message, advice: "The same on the command line:", command: buildCommand(action, name) };
}

/** @param {{ deployment: Api.Deployment, onChanged: () => void }} props */
function Deployment({ deployment, onChanged }) {
  const { name } = deployment;
  const [failure, setFailure] = useState(/** @type {Failure | undefined} */ (undefined));
  const change = async (/** @type {Action} */ action, /** @type {number} */ revision) => {
    const command = buildCommand(action, name);
    const { error } = await settle(submit(action, { deployment: name, revision }));
    setFailure(error && describeFailure(action, name, error));
    if (!error) {
      showToast(CONFIRMATIONS[action], withDirectory(command));
    }
    onChanged();
  };
  const failureNotice =
    failure &&
    html`
    <div class="notice bad" role="alert">
      <p>${safeText(failure.message)}</p>
      <p class="soft">${failure.advice}</p>
      <${StackCommand} text=${failure.command} />
    </div>
  `;
  return html`
    <section class="deployment" aria-label=${name}>
      <div class="bar">
        <h2>${safeText(name)}</h2>
        <span class="soft">${describeTargets(deployment)}</span>
        ${useIsEditor() && html`<${Actions} deployment=${deployment} onChange=${change} />`}
      </div>
      ${failureNotice}
      ${[deployment.rollout, ...deployment.other_rollouts].map(
        (rollout) => html`<${RolloutState} key=${rollout.revision} rollout=${rollout} />`,
      )}
      <${StatesBar} states=${deployment.states} />
      <${Figures} deployment=${deployment} />
      <${Details} name=${name} />
    </section>
  `;
}

/** @param {{ controller: Api.Deployments["controller"] }} props */
function FirstSteps({ controller }) {
  if (controller === "stopped") {
    return html`
      <p>Devices keep running what they have, and rollouts continue when the controller is back. To see its state:</p>
      <${StackCommand} text="edgewater status" />
    `;
  }
  const openingStep = html`
    <li>
      <p>Open this server to other machines, which also starts the controller:</p>
      <${StackCommand} text="edgewater up --host 0.0.0.0" />
    </li>
  `;
  return html`
    <p class="soft">A deployment takes a function file to your devices in stages, and rolls it back if it fails.</p>
    <ol class="steps">
      ${controller === "none" && openingStep}
      <li><${AddDevice} /></li>
      <li><p>Deploy a file:</p><${StackCommand} text="edgewater deploy boiler.py --to all" /></li>
    </ol>
  `;
}

function DeploymentsPage() {
  /** @type {() => Promise<Api.Deployments>} */
  const load = () => get("deployments");
  const { data, error, reload } = useRequest(load, [], { refreshS: REFRESH_S, staleTitle: STALE_TITLE });
  const isStale = [...useStore(failures).values()].some(({ title }) => title === STALE_TITLE);
  const title = data ? describeAll(data) : "Deployments";
  const sections = data?.deployments.map(
    (deployment) => html`<${Deployment} key=${deployment.name} deployment=${deployment} onChanged=${reload} />`,
  );
  return html`
    <h1 id="title">${error || isStale ? "The state of deployments is unknown" : title}</h1>
    <${ErrorNotice} error=${error} reload=${reload} />
    ${data && !sections?.length && html`<section id="start"><${FirstSteps} controller=${data.controller} /></section>`}
    <div id="deployments">${sections}</div>
  `;
}

showPage(DeploymentsPage);
