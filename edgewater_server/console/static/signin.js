"use strict";
// Sign in and return to the requested page. A user who is signed in and opens this page directly can sign out.
(async () => {
  const form = document.querySelector("#in"), out = document.querySelector("#out"), notice = form.querySelector(".notice");
  const target = new URLSearchParams(location.search).get("to");
  /** Return the URL to go to after signing in. URLs outside the console are ignored, to prevent open redirects. */
  const nextUrl = () => {
    try {
      const url = new URL(target, location.href);
      if (target && url.href.startsWith(new URL("./", location.href).href)) return url.href;
    } catch { /* not a valid URL */ }
    return "./";
  };
  const showError = (text) => { notice.textContent = text; notice.hidden = !text; };
  const request = async (path, options) => {
    const response = await fetch(path, options).catch(() => null);
    const result = response ? await response.json().catch(() => ({})) : { error: "The console is not responding." };
    return response?.ok ? result : { error: result.error || `The console failed (${response.status}).`, status: response?.status };
  };

  // After a link from another site, the browser withholds the SameSite cookie once, so the user may be signed in already.
  const me = await request("api/me");
  if (!me.error && (target || !me.user)) { location.replace(nextUrl()); return; }
  document.querySelector("#wait").remove();
  form.hidden = !me.error;
  out.hidden = !form.hidden;
  if (me.user) {
    document.title = document.querySelector("h1").textContent = `Signed in as ${me.user}`;
    out.querySelector("p").textContent = me.role === "look" ? "You are a viewer: you can read and run queries." : "You are an editor: you can also make changes.";
    out.querySelector("button").addEventListener("click", async () => {
      const { error } = await request("api/session", { method: "DELETE" });
      if (!error) { location.reload(); return; }
      Object.assign(out.querySelector("p"), { className: "notice bad", role: "alert", textContent: `You are still signed in. ${error}` });
    });
    return;
  }
  if (me.status !== 401) showError(me.error);
  form.elements.name.focus();
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const button = form.querySelector("button"), { name, password } = form.elements;
    Object.assign(button, { disabled: true, textContent: "Signing in…" });
    showError("");
    const result = await request("api/session", { method: "POST", body: JSON.stringify({ name: name.value, password: password.value }) });
    if (!result.error) { location.replace(nextUrl()); return; }
    Object.assign(button, { disabled: false, textContent: "Sign in" });
    showError(result.error);
    password.select();
  });
})();
