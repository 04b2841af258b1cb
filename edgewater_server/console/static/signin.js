"use strict";
// Signing in, and back to the page that was asked for; signing out for who opens this page by itself.
(async () => {
  const form = document.querySelector("#in"), out = document.querySelector("#out"), notice = form.querySelector(".notice");
  const asked = new URLSearchParams(location.search).get("to");
  /** A page of this console, whatever a link from elsewhere says. */
  const there = () => {
    try {
      const url = new URL(asked, location.origin);
      if (asked && url.origin === location.origin) return url.href;
    } catch { /* no address at all */ }
    return "./";
  };
  const say = (text) => { notice.textContent = text; notice.hidden = !text; };
  const ask = async (path, options) => {
    const answer = await fetch(path, options).catch(() => null);
    const found = answer ? await answer.json().catch(() => ({})) : { error: "The console does not answer." };
    return answer?.ok ? found : { error: found.error || `The console failed (${answer.status}).` };
  };

  // Behind a link on another site browsers keep the cookie back for the first page: who comes may be signed in.
  const me = await ask("api/me");
  if (!me.error && (asked || !me.user)) { location.replace(there()); return; }
  form.hidden = !me.error;
  out.hidden = !form.hidden;
  if (me.user) {
    document.title = document.querySelector("h1").textContent = `Signed in as ${me.user}`;
    out.querySelector("p").textContent = me.role === "look" ? "You may look and ask." : "You may look and change.";
    out.querySelector("button").addEventListener("click", async () => { await ask("api/session", { method: "DELETE" }); location.reload(); });
    return;
  }
  form.elements.name.focus();
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const button = form.querySelector("button"), { name, password } = form.elements;
    button.disabled = true;
    say("");
    const found = await ask("api/session", { method: "POST", body: JSON.stringify({ name: name.value, password: password.value }) });
    if (!found.error) { location.replace(there()); return; }
    button.disabled = false;
    say(found.error);
    password.select();
  });
})();
