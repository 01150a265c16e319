// Runs the job on standard input, on Node.js, Bun or Deno.

import { stdin, stdout } from "node:process"
import { json } from "node:stream/consumers"

import { run } from "./jobs.mjs"

stdout.write(await run(await json(stdin)))
