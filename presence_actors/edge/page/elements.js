// Builds the elements that the console shares with the demo. No text ever becomes markup.

export const byId = (id) => document.getElementById(id)

const isGiven = (value) => value !== undefined && value !== null && value !== false

/**
 * Return an element such as `make("p.faint", { title }, "a text", [child])`. The attributes are
 * optional, and those that begin with `--` are variables for CSS. Null and false are left out.
 */
export function make(selector, ...children) {
  const [tag, ...classes] = selector.split(".")
  const element = document.createElement(tag)
  if (classes.length) element.className = classes.join(" ")
  const attributes = children[0]?.constructor === Object ? children.shift() : {}
  for (const [name, value] of Object.entries(attributes).filter(([, value]) => isGiven(value))) {
    if (name.startsWith("--")) element.style.setProperty(name, value)
    else element.setAttribute(name, value)
  }
  element.append(...children.flat(Infinity).filter((child) => isGiven(child) && child !== ""))
  return element
}

/** Give an element these children. It keeps those that stay, and so the focus and a selection. */
export function update(element, children) {
  const kindOf = (node) => `${node.nodeName} ${node.dataset?.key ?? ""}`
  const unused = new Map()
  for (const node of element.childNodes) unused.set(kindOf(node), [...unused.get(kindOf(node)) ?? [], node])
  const pairs = children.map((wanted) => [unused.get(kindOf(wanted))?.shift() ?? wanted, wanted])
  for (const node of [...unused.values()].flat()) node.remove()
  pairs.forEach(([node, wanted], index) => {
    if (!node.isEqualNode(wanted)) assimilate(node, wanted)
    if (element.childNodes[index] !== node) element.insertBefore(node, element.childNodes[index] ?? null)
  })
}

function assimilate(node, wanted) {
  if (node.nodeType === Node.TEXT_NODE) return void (node.data = wanted.data)
  for (const name of new Set([...node.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name)
    if (value === null) node.removeAttribute(name)
    // The content security policy forbids setting that as an attribute.
    else if (name === "style") node.style.cssText = value
    else if (value !== node.getAttribute(name)) node.setAttribute(name, value)
  }
  update(node, [...wanted.childNodes])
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
  const element = make("span.face", initials(user))
  element.style.setProperty("--hue", hue(user))
  element.dataset.status = status
  const words = [isolated(user), status, device && isolated(device)].filter(Boolean)
  element.title = words.join(" · ")
  element.role = "img"
  element.ariaLabel = words.join(", ")
  return element
}

export const clock = (wallMs) => new Date(wallMs).toLocaleTimeString([], { hour12: false })
