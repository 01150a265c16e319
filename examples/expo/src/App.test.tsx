// The whole app against a real service. Only the phone is played: its state, network and sockets.

import { useNetInfo } from "@react-native-community/netinfo"
import { act, fireEvent, render, screen, waitFor } from "@testing-library/react-native"
import { spawn, type ChildProcessWithoutNullStreams } from "node:child_process"
import { once } from "node:events"
import { get } from "node:http"
import { text } from "node:stream/consumers"
import { connect, type Client } from "presence-actors"
import { AppState, type AppStateStatus } from "react-native"
import WebSocket from "ws"

import { App } from "./App"

jest.mock("@react-native-community/netinfo", () => require("@react-native-community/netinfo/jest/netinfo-mock"))
jest.setTimeout(60_000)

/** Less than any timeout of the client, so that only waking up can pass a test. */
const SOON = { timeout: 4_000 }

let sockets: PhoneSocket[] = []

/** A socket that can die without telling either end. */
class PhoneSocket extends WebSocket {
  isDead = false

  constructor(url: string, protocols: string[]) {
    // React Native names the gateway itself as the origin.
    super(url, protocols, { origin: new URL(url).origin.replace("ws", "http") })
    sockets.push(this)
  }

  send(frame: string) {
    if (!this.isDead) super.send(frame)
  }

  emit(event: string, ...details: unknown[]) {
    return !this.isDead && super.emit(event, ...details)
  }
}

/** Expo's `fetch` needs a phone. */
const plainFetch = (url: string) =>
  new Promise((resolve, reject) => {
    get(url, (answer) => resolve({ ok: answer.statusCode === 200, status: answer.statusCode, text: () => text(answer) })).on("error", reject)
  })

let child: ChildProcessWithoutNullStreams
let urls: { gateway: string; backend: string }
let ben: Client

beforeAll(async () => {
  Object.assign(globalThis, { WebSocket: PhoneSocket, fetch: plainFetch })
  child = spawn(process.execPath, ["backend.mjs", "0", "0"])
  child.stderr.pipe(process.stderr)
  urls = JSON.parse(`${await once(child.stdout, "data")}`)
})
afterAll(() => child.kill())

const shows = (line: string) => screen.findByText(line, {}, SOON)
const turn = (state: AppStateStatus) => act(() => jest.mocked(AppState.addEventListener).mock.lastCall?.[1](state))
const setNetwork = (type: string) => jest.mocked(useNetInfo).mockReturnValue({ type, isConnected: true } as never)
const benSees = (seats: string[]) =>
  waitFor(() => expect([...ben.observe("table").who()].map(([name, [device]]) => `${name} ${device?.status}`)).toEqual(seats), SOON)

beforeEach(async () => {
  sockets = []
  setNetwork("wifi")
  await render(<App {...urls} />)
  await fireEvent.press(screen.getByText("Log in as ann"))
  await fireEvent.press(screen.getByText("Sit down"))
  await shows("ann hosts")
  ben = connect(urls.gateway, { token: () => fetch(`${urls.backend}/token?as=ben`), WebSocket })
  ben.join("table")
  await shows("ben plays")
  await shows("ben is online")
})

// The library has unmounted the app by now, and its client is about to say goodbye.
afterEach(async () => {
  ben.close()
  await waitFor(() => expect(sockets.at(-1)?.readyState).toBe(WebSocket.CLOSED), SOON).finally(() => {
    for (const socket of sockets) socket.terminate()
  })
})

test("she keeps her seat in the background, as away", async () => {
  await turn("background")
  await benSees(["ann away", "ben online"])
  await turn("active")
  await benSees(["ann online", "ben online"])
  expect(sockets).toHaveLength(1)
})

test("an app that is opened trusts no dead socket, and she is still the host", async () => {
  await turn("background")
  await benSees(["ann away", "ben online"])
  sockets[0]!.isDead = true
  await ben.join("table").leave()
  await turn("active")
  await shows("ben is online?")
  await shows("The table may have changed")
  await shows("ben is online")
  await waitFor(() => expect(screen.queryByText("ben plays")).toBeNull(), SOON)
  await shows("ann hosts")
})

test("a change of network replaces the socket that it has broken", async () => {
  sockets[0]!.isDead = true
  await ben.setStatus("dnd")
  setNetwork("cellular")
  await screen.rerender(<App {...urls} />)
  await shows("ben is dnd")
  expect(sockets).toHaveLength(2)
})

test("a logout frees her seat at once", async () => {
  await fireEvent.press(screen.getByText("Log out"))
  await benSees(["ben online"])
})
