// Real-world names and texts, sent and received by this client.

import assert from "node:assert/strict"
import { readFileSync } from "node:fs"
import { after, before, test } from "node:test"

import { Cluster, until } from "./cluster.mjs"

const { names, texts } = JSON.parse(readFileSync(new URL("../../tests/real_texts.json", import.meta.url)))

let cluster

before(async () => {
  cluster = await Cluster.start()
})

after(() => cluster.stop())

test("names and texts survive a round trip", async () => {
  const reader = cluster.connect("reader", cluster.urls)
  for (const [index, [what, [given, kept]]] of Object.entries(names).entries()) {
    const [text, shown] = texts[index % texts.length]
    const writer = cluster.connect(given, cluster.urls)
    await writer.join(`room:${given}`, { note: text }).ready
    await writer.setIntent({ status: "dnd", text })
    const room = await reader.observe(`room:${given}`).ready
    await until(what, () => room.entries.size)
    assert.deepEqual([...room.who()].map(([user, [entry]]) => [user, entry.meta.note]), [[kept, text]], what)
    const watch = reader.watch([given])
    await until(what, () => watch.statuses.get(given)?.status === "dnd")
    assert.equal(watch.statuses.get(given).text ?? "", shown, what)
    writer.close()
  }
})
