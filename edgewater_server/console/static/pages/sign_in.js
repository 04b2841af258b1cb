// Sign in and return to the requested page. A user who is signed in and opens this page directly can sign out.

import { get, post } from "../shared/api.js";
import { settle } from "../shared/hooks.js";
import { html, render, useLayoutEffect, useRef, useState } from "../shared/preact.js";
import { signOut } from "../shared/sign_out.js";
import { buildUrl } from "../shared/url.js";
import { Button, handleSubmit } from "../shared/widgets.js";

const SSO_PROBLEMS = new Map([
  ["denied", "The sign-in was cancelled, or your company does not allow it."],
  ["expired", "This sign-in has expired or was used already. Try again."],
  ["provider", "Single sign-on failed. Try again later, or ask whoever runs this server to look at the console's log."],
  ["server", "The console could not record your sign-in. Ask whoever runs this server to look at its log."],
  [
    "session-remains",
    "You are signed out of Edgewater, but not of your company account. Sign out there too if others use this browser.",
  ],
  ["unlisted", "This company account has no access. Ask whoever runs this server to add you."],
  ["unverified", "Your company has not confirmed the address or name of this account. Ask its administrator."],
]);

const params = new URLSearchParams(location.search);
const target = params.get("to");
const root = new URL("./", location.href).href;
const ssoUrl = document.querySelector("meta[name=sso-url]")?.getAttribute("content");

/** Return the requested page. An address outside of the console is ignored, to prevent open redirects. */
function getTargetUrl() {
  const url = target && URL.canParse(target, location.href) ? new URL(target, location.href).href : root;
  return url.startsWith(root) ? url : root;
}

function goOn() {
  location.replace(getTargetUrl());
}

/** @param {{ startUrl: string }} props */
function SingleSignOn({ startUrl }) {
  const problem = params.get("problem") ?? "";
  const text = SSO_PROBLEMS.get(problem);
  const isWrongAccount = problem === "unlisted" || problem === "unverified";
  const href = buildUrl(startUrl, { to: getTargetUrl().slice(root.length) });
  return html`
    <section id="sso" class="fields">
      ${text && html`<p class="notice bad" role="alert">${text}</p>`}
      <div class="bar">
        <a class="button main" href=${href}>Sign in with your company account</a>
        ${isWrongAccount && html`<a class="button" href="oidc/signout">Use another account</a>`}
      </div>
      <p class="soft">Or sign in with a password:</p>
    </section>
  `;
}

/** @param {{ firstProblem: string }} props */
function SignInForm({ firstProblem }) {
  const [problem, setProblem] = useState(firstProblem);
  const [isSending, setSending] = useState(false);
  const nameInput = useRef(/** @type {HTMLInputElement | null} */ (null));
  const passwordInput = useRef(/** @type {HTMLInputElement | null} */ (null));
  useLayoutEffect(() => {
    if (!ssoUrl) {
      nameInput.current?.focus();
    }
  }, []);

  const signIn = handleSubmit(async (credentials) => {
    setSending(true);
    setProblem("");
    const { error } = await settle(post("session", credentials));
    if (!error) {
      goOn();
      return;
    }
    setSending(false);
    setProblem(error.message);
    passwordInput.current?.select();
  });
  return html`
    ${ssoUrl && html`<${SingleSignOn} startUrl=${ssoUrl} />`}
    <form id="in" class="fields" onSubmit=${signIn}>
      <label class="field">
        <span>Name</span>
        <input ref=${nameInput} name="name" maxlength="64" autocomplete="username" autocapitalize="none" required />
      </label>
      <label class="field">
        <span>Password</span>
        <input ref=${passwordInput} name="password" type="password" autocomplete="current-password" required />
      </label>
      ${problem && html`<p class="notice bad" role="alert">${problem}</p>`}
      <div class="bar">
        <button class=${ssoUrl ? "" : "main"} disabled=${isSending}>${isSending ? "Signing in…" : "Sign in"}</button>
      </div>
      <details class="soft small">
        <summary>No password? Ask whoever runs this server.</summary>
        <p>They can set one with <code>edgewater console password NAME</code>.</p>
      </details>
    </form>
  `;
}

/** @param {{ user: Api.User }} props */
function SignedIn({ user }) {
  const [problem, setProblem] = useState("");
  const leave = async () => {
    const { error } = await settle(signOut(user.user));
    if (error) {
      setProblem(`You are still signed in. ${error.message}`);
    }
  };
  const viewerRights = user.limited ? "see your devices and download their readings" : "read and run queries";
  const rights = user.role === "look" ? `a viewer: you can ${viewerRights}` : "an editor: you can also make changes";
  return html`
    <section id="out">
      ${problem ? html`<p class="notice bad" role="alert">${problem}</p>` : html`<p>You are ${rights}.</p>`}
      <div class="bar"><a class="button" href="index.html">Overview</a><${Button} onClick=${leave}>Sign out<//></div>
    </section>
  `;
}

/**
 * @param {string} title
 * @param {Children} content
 */
function show(title, content) {
  document.title = title;
  const page = html`
    <header class="side"><a class="brand" href="./">Edgewater</a></header>
    <main id="main"><h1>${title}</h1>${content}</main>
  `;
  render(page, document.body);
}

async function start() {
  const title = "Sign in to Edgewater";
  show(title, html`<p class="soft" role="status">Loading…</p>`);
  // After a link from another site, the browser withholds the SameSite cookie once, so the user may be signed in.
  const { data: user, error } = await settle(/** @type {Promise<Api.User>} */ (get("me")));
  if (error) {
    show(title, html`<${SignInForm} firstProblem=${error.status === 401 ? "" : error.message} />`);
  } else if (user?.user && !target) {
    show(`Signed in as ${user.user}`, html`<${SignedIn} user=${user} />`);
  } else {
    goOn();
  }
}

start();
