// The download size of the client.

import assert from "node:assert/strict"
import { readFile } from "node:fs/promises"
import { test } from "node:test"
import { gzipSync } from "node:zlib"

import { minify } from "terser"

/** Return the minified code of a module and of its imports, without those in `known`. */
const codeOf = async (url, known) => {
  if (known.has(url.href)) return ""
  known.add(url.href)
  const source = await readFile(url, "utf8")
  let { code } = await minify(source, { module: true, ecma: 2022 })
  for (const [, path] of source.matchAll(/^import .* from "(\..+)"$/gm)) code += await codeOf(new URL(path, url), known)
  return code
}

test("the client, and what the hooks add to it, stay small when minified and gzipped", async () => {
  const known = new Set()
  for (const [name, bytesMax] of [["presence.js", 22_500], ["react.js", 5_800]]) {
    const bytes = gzipSync(await codeOf(new URL(`../${name}`, import.meta.url), known), { level: 9 }).length
    assert.ok(bytes < bytesMax, `${name}: ${bytes} bytes`)
  }
})
