// This classic script runs before the first paint, so that the page does not flash in the wrong colours.
{
  const root = document.documentElement;
  const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

  const readChosenTheme = () => {
    try {
      return new URLSearchParams(location.search).get("theme") ?? localStorage.getItem("theme") ?? "auto";
    } catch {
      return "auto"; // A private window may have no storage.
    }
  };

  const applyTheme = () => {
    const chosen = readChosenTheme();
    const isDark = chosen === "auto" ? systemIsDark.matches : chosen === "dark";
    root.dataset.theme = isDark ? "dark" : "light";
  };

  applyTheme();
  systemIsDark.addEventListener("change", applyTheme);

  // A page that Back restores from memory may have the data of a user who has signed out since.
  addEventListener("pagehide", (event) => {
    if (event.persisted) {
      root.style.display = "none";
    }
  });
  addEventListener("pageshow", (event) => {
    if (event.persisted) {
      location.reload();
    }
  });

  // Until the modules have run, the styles show that the page is loading, or that one of them did not arrive.
  root.dataset.scripts = "loading";
  const noteFailedScript = (/** @type {Event} */ event) => {
    if (event.target instanceof HTMLScriptElement) {
      root.dataset.scripts = "failed";
    }
  };
  addEventListener("error", noteFailedScript, true);
  addEventListener("DOMContentLoaded", () => {
    if (root.dataset.scripts === "loading") {
      delete root.dataset.scripts;
    }
  });
}
