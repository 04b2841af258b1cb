// The colour of a state. It depends only on the state and the registry, so it is the same in every panel and range.

const WORDS_BY_COLOUR = {
  green: "run running ok good normal producing production execute working online healthy heat heating",
  yellow: "idle standby wait waiting ready pause paused hold held",
  orange: "warn warning blocked starved suspended",
  red: "fault faulted error alarm fail failed failure down breakdown jam jammed trip tripped estop emergency aborted",
  // "On" is not green, because a smoke detector can be on too.
  blue: "on true 1 open setup changeover cool cooling",
  purple: "maintenance service manual",
  grey: "off false 0 closed stop stopped offline none unavailable unknown",
};
const DEFAULT_COLOURS = new Map(
  Object.entries(WORDS_BY_COLOUR).flatMap(([colour, words]) => words.split(" ").map((word) => [word, colour])),
);
/** Other states get a shade of a colour that means neither good nor bad. */
const NEUTRAL_COLOURS = ["teal", "pink", "brown", "purple", "blue"].map((name) => `var(--state-${name})`);
const NEUTRAL_SHADES = [
  ...NEUTRAL_COLOURS.slice(0, 3), // Plain purple and blue belong to words.
  ...NEUTRAL_COLOURS.map((colour) => `color-mix(in srgb, ${colour} 50%, white)`),
  ...NEUTRAL_COLOURS.map((colour) => `color-mix(in srgb, ${colour} 62%, black)`),
];
const SWITCH_WORDS = new Map([
  ["0", "off"],
  ["1", "on"],
]);

/** @param {string} state */
function chooseNeutralShade(state) {
  // Codes count on from those that have a colour, so that neighbouring codes never share a shade.
  if (/^[1-9]\d{0,8}$/.test(state)) {
    return NEUTRAL_SHADES[(Number(state) - SWITCH_WORDS.size) % NEUTRAL_SHADES.length];
  }

  let hash = 0;
  for (const character of state) {
    hash = (31 * hash + character.charCodeAt(0)) % 1_000_003;
  }
  return NEUTRAL_SHADES[hash % NEUTRAL_SHADES.length];
}

/**
 * Return a state's colour for CSS.
 * @param {number | string | null} state Null stands for all the rare states of a history.
 * @param {Record<string, string>} [chosen] The registry's colours, by state in lower case.
 */
export function getStateColour(state, chosen = {}) {
  if (state == null) {
    return "var(--soft)";
  }

  const text = String(state).trim().toLowerCase();
  const chosenKey = [text, SWITCH_WORDS.get(text)].find((key) => key && Object.hasOwn(chosen, key));
  const word = text.replace(/(?<=[a-z])[ _-]/g, ""); // E-STOP is estop.
  const name = chosenKey ? chosen[chosenKey] : DEFAULT_COLOURS.get(word);
  return name ? `var(--state-${name})` : chooseNeutralShade(text);
}
