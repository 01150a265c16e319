// Tells an argument that is left out from one without a value, which a failed look-up gives too.

/**
 * Return the refusal of `undefined` or null.
 * @param {string} what
 * @param {unknown} value
 * @param {string} without What the call does if the argument is left out.
 */
export const noValue = (what, value, without) =>
  `${what} is ${value}; give a value, or leave it out ${without}; see CHANGELOG.md#leave-out-what-you-do-not-mean`

/**
 * Return what is wrong with the argument of `setIntent`, if anything.
 * @param {any} intent
 */
export const wrongIntent = (intent) => {
  if (!intent || typeof intent !== "object") return noValue("the intent", intent, "to clear it")
  const { status, text, emoji, until } = intent
  if ("status" in intent && typeof status !== "string") return noValue("status", status, "to keep `invisible`")
  // Without an end, `invisible` only hides for longer, and a clearing shows nothing.
  const isHarmless = status === "invisible" || (["", "online"].includes(status) && !text && !emoji)
  if ("until" in intent && !until && !isHarmless) return noValue("until", until, "for an intent without an end")
}
