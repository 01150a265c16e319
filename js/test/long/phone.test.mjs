// A phone with a profile and activities, as a friend at another real gateway sees it.

import assert from "node:assert/strict"
import { after, before, test } from "node:test"

import { Cluster, KEY, sign, signPermit, until } from "../cluster.mjs"
import { AppState, told } from "../peer.mjs"

let cluster

before(async () => {
  cluster = await Cluster.start(KEY)
})

after(() => cluster.stop())

/** Connect a user's phone, and a friend who is in the user's room and watches the user. */
const meet = async (user) => {
  const [account, appState] = [{ name: "Ann", role: "member" }, new AppState()]
  const token = () => sign(user, { presence_profile: { name: account.name } })
  const permit = () => signPermit(user, { rooms: { join: [user] }, presence_profile: { role: account.role } })
  const phone = cluster.connect(user, cluster.urls[0], { token, device: "mobile", appState, background: "leave" })
  const own = phone.join(user, { profile: { role: "admin" } }, { permit })
  const friend = cluster.connect("friend", cluster.urls[1], { token: sign("friend") })
  const [room, watch] = [friend.observe(user), friend.watch(user)]
  await until("the user is there", () => room.entries.size && watch.statuses.size)
  return { account, appState, phone, own, room, watch, profile: () => room.who().get(user)?.[0].profile }
}

test("a rename and a promotion are one update each, and an equal refresh is none", async () => {
  const { account, phone, own, room, profile } = await meet("ann")
  const heard = told(room)
  assert.deepEqual(profile(), account)
  for (const [field, value] of [["name", "Anna"], ["role", "mod"]]) {
    account[field] = value
    await phone.refresh()
    await until(`the new ${field}`, () => profile()[field] === value)
  }
  await phone.refresh()
  await own.leave()
  await until("she has left", () => !profile())
  assert.deepEqual(heard.filter((one) => one !== "sync").map((one) => one[0]), ["~", "~", "-"])
})

test("a short time in the background is no leave, and a long one is offline with push", async () => {
  const { account, appState, phone, room, watch, profile } = await meet("ben")
  const text = ({ status, activities = {} }) => `${status} ${Object.keys(activities).sort()}`
  const shows = (wanted) => until(wanted, () => text(watch.statuses.get("ben")) === wanted)
  await phone.activities.set("game", { text: "chess" })
  await fetch(`${cluster.urls[0].replace("ws", "http")}/v1/users/ben/activities/push`, {
    method: "PUT",
    headers: { Authorization: `Bearer ${sign("app", { scope: "presence:intent" })}`, "Content-Type": "application/json" },
    body: JSON.stringify({ data: {}, until: Date.now() + 86_400_000, offline: true }),
  })
  await shows("online game,push")
  const [statuses, roles] = [[], new Set()]
  watch.onStatus(({ status }) => statuses.push(text(status)))
  room.onSync(() => roles.add(profile()?.role))

  appState.turn("background")
  await shows("away game,push")
  appState.turn("active")
  await shows("online game,push")
  await until("he is active in the room", () => room.who().get("ben")?.[0].status === "online")
  assert.deepEqual([statuses, [...roles]], [["away game,push", "online game,push"], ["member"]])

  appState.turn("background")
  await shows("offline push")
  await until("he has left the room", () => !profile())
  appState.turn("active")
  await shows("online game,push")
  await until("he is in the room", profile)
  assert.deepEqual(profile(), account)

  cluster.connect("ben", cluster.urls[1], { token: sign("ben"), device: "desktop", status: "away" })
  await until("only the desktop is idle", () => `${watch.statuses.get("ben").idle_devices}` === "desktop")
})
