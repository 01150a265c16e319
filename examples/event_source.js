// Follows rooms from a browser without appearing online; see docs/http-api.md#in-a-browser.
// token() asks your own server for a new token, show(frame) draws, and doubt(true) says that
// the stream has fallen silent.
function watch(url, topics, show, doubt) {
  const names = topics.map(encodeURIComponent).join(",")
  let events, reopening, cursor = ""
  let doubting = setTimeout(doubt, 5000, true)
  const reopenIn = (ms) => {
    clearTimeout(reopening)
    reopening = setTimeout(open, ms + 4000 * Math.random())
  }
  const on = (kind, handle) => events.addEventListener(kind, (event) => {
    reopenIn(30000)
    handle(event)
  })
  async function open() {
    reopenIn(30000)
    const fresh = await token().catch(() => reopenIn(1000))
    if (!fresh) return
    events?.close()
    events = new EventSource(`${url}/v1/events?topics=${names}&cursor=${cursor}&token=${fresh}`)
    for (const kind of ["snap", "diff", "view", "status"])
      on(kind, (event) => show(JSON.parse(event.data)))
    on("mark", (event) => { cursor = event.lastEventId })
    on("beat", () => {
      doubt(false)
      clearTimeout(doubting)
      doubting = setTimeout(doubt, 5000, true)
    })
    events.onerror = () => { if (events.readyState === EventSource.CLOSED) reopenIn(1000) }
  }
  open()
}

export { watch }
