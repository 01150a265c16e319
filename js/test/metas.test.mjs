// Metas that change often on purpose must not be taken for a loop.

import assert from "node:assert/strict"
import { test } from "node:test"

import { SteadyMeta } from "../lib/metas.js"

test("a meta that follows the pointer is sent in each render, also if it is changed in place", () => {
  const [meta, given] = [new SteadyMeta(() => {}, assert.fail), { at: [0] }]
  for (let x = 0; x < 50; x += 1) {
    const [room, before] = [{}, meta.value]
    meta.note(given, room)
    given.at[0] = x
    meta.note(given, room)
    assert.deepEqual([meta.value, meta.value === before], [{ at: [x] }, false])
  }
})

test("a meta that follows a busy room gets its last value out, without a warning", ({ mock }) => {
  mock.timers.enable({ apis: ["setTimeout"] })
  const meta = new SteadyMeta(() => {}, assert.fail)
  for (const last of [20, 40]) {
    for (let seen = last - 19; seen <= last; seen += 1) meta.note({ seen }, {})
    mock.timers.tick(250)
    assert.deepEqual(meta.value, { seen: last })
    meta.note({ seen: last }, {})
  }
})
