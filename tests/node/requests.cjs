// The subset of XMLHttpRequest that stock Phoenix clients use, implemented with fetch.
"use strict"

const waiting = new Set()

module.exports = class {
  // Fail all pending requests, like a network error.
  static loseAll() {
    for (const request of [...waiting]) {
      request.abort()
      request.onerror?.()
    }
  }

  constructor() {
    this.readyState = 0
    this.responseText = ""
    this.timeout = 0
    this.headers = {}
    this.controller = new AbortController()
  }

  open(method, url) {
    this.method = method
    this.url = url
  }

  setRequestHeader(name, value) {
    this.headers[name] = value
  }

  send(body) {
    // Version 1.6 polls before it has set its timeout; such a request never times out.
    const late = this.timeout > 0 && setTimeout(() => {
      this.abort()
      this.ontimeout?.()
    }, this.timeout)
    waiting.add(this)
    fetch(this.url, {
      method: this.method, headers: this.headers, body: body ?? undefined, signal: this.controller.signal,
    })
      .then((response) => response.text())
      .then((text) => {
        clearTimeout(late)
        this.responseText = text
        this.readyState = 4
        this.onreadystatechange?.()
      }, () => {
        clearTimeout(late)
        if (!this.controller.signal.aborted) this.onerror?.()
      })
      .finally(() => waiting.delete(this))
  }

  abort() {
    this.controller.abort()
  }
}
