// Styles that only some pages need, and only later.

/** @param {URL} url */
export function loadStyles(url) {
  return new Promise((resolve, reject) => {
    const link = Object.assign(document.createElement("link"), { rel: "stylesheet", href: url.href });
    link.addEventListener("load", resolve);
    link.addEventListener("error", () => reject(new Error(`Failed to fetch the styles: ${url}`)));
    document.head.append(link);
  });
}
