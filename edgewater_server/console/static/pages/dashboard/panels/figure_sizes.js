// Numbers that stand side by side get one type size, or the shortest of them would look like the most important.

const SIZE_MAX = "--figure-max";

/**
 * Limit the figures of these panels to the size of the smallest number among them.
 * @param {HTMLElement[]} panels
 */
export function matchFigures(panels) {
  for (const panel of panels) {
    panel.style.removeProperty(SIZE_MAX);
  }

  const numbers = panels.flatMap((panel) => [...panel.querySelectorAll(".figure .digits")]);
  if (numbers.length < 2) {
    return;
  }
  const smallest = Math.min(...numbers.map((number) => Number.parseFloat(getComputedStyle(number).fontSize)));
  for (const panel of panels) {
    panel.style.setProperty(SIZE_MAX, `${smallest}px`);
  }
}

/**
 * Match the figures of similar panels in each row of this panel's dashboard.
 * @param {HTMLElement} panel
 */
export function matchFiguresByRow(panel) {
  const siblings = /** @type {HTMLElement[]} */ ([...(panel.parentElement?.children ?? [])]);
  const groups = /** @type {Map<string, HTMLElement[]>} */ (new Map());
  // All rows are matched again, because the panel may just have left another one.
  for (const sibling of siblings.filter((element) => element.querySelector(".figure"))) {
    const key = String([sibling.offsetTop, sibling.offsetHeight, sibling.classList.contains("single")]);
    groups.set(key, [...(groups.get(key) ?? []), sibling]);
  }
  groups.forEach(matchFigures);
}
