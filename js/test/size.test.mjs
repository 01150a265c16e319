// The download size of the client.

import assert from "node:assert/strict"
import { readFile } from "node:fs/promises"
import { test } from "node:test"
import { gzipSync } from "node:zlib"

import { minify } from "terser"

const sourceOf = (name) => readFile(new URL(`../${name}`, import.meta.url), "utf8")

for (const [name, bytesMax] of [["presence.js", 9_100], ["react.js", 2_750]]) {
  test(`${name} is under ${bytesMax} bytes, minified and gzipped`, async () => {
    const { code } = await minify(await sourceOf(name), { module: true, ecma: 2022 })
    const bytes = gzipSync(code, { level: 9 }).length
    assert.ok(bytes < bytesMax, `${bytes} bytes, minified and gzipped`)
  })
}

test("the client imports nothing", async () => {
  assert.doesNotMatch(await sourceOf("presence.js"), /\bimport\b/)
})
