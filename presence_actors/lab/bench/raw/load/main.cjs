// The load generator. It needs no packages, and plays either the day or busy rooms.
//
// Each line of input is a JSON array: a command of `day.cjs` or `rooms.cjs`, and its arguments. The
// reply is one line: JSON, or "error: CAUSE" before an exit, since figures that were measured with
// a missing client would mislead. Clients keep running between commands.
const { writeSync } = require("node:fs");
const { createInterface } = require("node:readline");

const COMMANDS = { ...require("./day.cjs"), ...require("./rooms.cjs") };

process.on("uncaughtException", (error) => {
  writeSync(1, `error: ${error.message}\n`);
  process.exit(1);
});

createInterface({ input: process.stdin })
  .on("line", async (line) => {
    const [name, ...values] = JSON.parse(line);
    console.log(JSON.stringify((await COMMANDS[name](...values)) ?? null));
  })
  .on("close", () => process.exit(0));
