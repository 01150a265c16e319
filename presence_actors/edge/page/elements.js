// Builds the elements that a gateway's page shares with the demo's.

export const byId = (id) => document.getElementById(id)

export function make(tag, classes = "", text = "") {
  const element = document.createElement(tag)
  if (classes) element.className = classes
  if (text) element.textContent = text
  return element
}

/** Return an element for user-provided text, isolated from the direction of its neighbours. */
export function userText(tag, text, classes = "") {
  const element = make(tag, `said ${classes}`.trim(), text)
  element.dir = "auto"
  return element
}

/** Isolate the direction of user-provided text within a plain string. */
export const isolated = (text) => `\u2068${text}\u2069`

export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text
}

function hue(name) {
  let sum = 7
  for (const letter of name) sum = (sum * 31 + letter.codePointAt(0)) % 360
  return sum
}

const letters = new Intl.Segmenter()
function initials(name) {
  const seen = [...letters.segment(name)].map(({ segment }) => segment)
  return seen.filter((letter) => !/^[\p{C}\p{Z}]+$/u.test(letter)).slice(0, 2).join("").toUpperCase()
}

export function face(user, status, device = "") {
  const element = make("span", "face", initials(user))
  element.style.setProperty("--hue", hue(user))
  element.dataset.status = status
  const words = [isolated(user), status, device && isolated(device)].filter(Boolean)
  element.title = words.join(" · ")
  element.role = "img"
  element.ariaLabel = words.join(", ")
  return element
}

export const clock = (wallMs) => new Date(wallMs).toLocaleTimeString([], { hour12: false })
