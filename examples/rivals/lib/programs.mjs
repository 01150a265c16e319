// The programs and packages that rivals are made of.
import { execFileSync, spawn } from "node:child_process"
import { createRequire } from "node:module"

export const packageVersion = (name) =>
  createRequire(import.meta.url)(`../node_modules/${name}/package.json`).version

export const programVersion = (name) =>
  execFileSync(name, ["--version"], { encoding: "utf8" }).match(/\d+\.\d+\.\d+/)[0]

/** Runs a program with its output on standard error, and exits when that does. */
export const start = (program, ...options) => launch(program, options, { stdout: 2 })

/** The same with further variables. By default the program prints the adapter's lines itself. */
export function launch(program, options, { env: more, stdout = 1 } = {}) {
  // Many machines share a few cores, on which Go's idle threads would spin.
  const env = { GOMAXPROCS: "1", ...process.env, ...more }
  return spawn(program, options, { env, stdio: ["ignore", stdout, 2] }).on("exit", () => process.exit(1))
}
