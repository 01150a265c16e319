/** Returns a promise that fails if `promise` takes longer than `ms`. */
export function within(ms, promise) {
  let timer
  const late = new Promise((_, fail) => (timer = setTimeout(() => fail(new Error("no answer in time")), ms)))
  return Promise.race([promise, late]).finally(() => clearTimeout(timer))
}
