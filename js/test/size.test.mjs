// The download size of the client.

import assert from "node:assert/strict"
import { readFile } from "node:fs/promises"
import { test } from "node:test"
import { gzipSync } from "node:zlib"

import { minify } from "terser"

const SOURCE = new URL("../presence.js", import.meta.url)

test("the client is under 7.5 kB, minified and gzipped", async () => {
  const { code } = await minify(await readFile(SOURCE, "utf8"), { module: true, ecma: 2022 })
  const bytes = gzipSync(code, { level: 9 }).length
  assert.ok(bytes < 7_500, `${bytes} bytes, minified and gzipped`)
})

test("it imports nothing", async () => {
  assert.doesNotMatch(await readFile(SOURCE, "utf8"), /\bimport\b/)
})
