#!/usr/bin/env node
// Phoenix.Tracker, which Phoenix.Presence is built on, in the server phoenix.exs. It needs Elixir,
// and phoenix_pubsub in ERL_LIBS: set that to _build/prod/lib of a compiled Phoenix project.
//
// The tracker drops the users of a node that it has not heard for --down. A node sends its changes
// every --period, and at least every tenth period. --grace 0s is Phoenix.Presence as it comes, in
// which a closed socket is a leave.
import { fileURLToPath } from "node:url"
import { runProduct } from "./lib/adapter.mjs"
import { erlangFlags } from "./lib/erlang.mjs"
import { launch } from "./lib/programs.mjs"

const options = {
  down: { usual: "30s", least: "2s" },
  period: { usual: "1.5s", least: "10ms" },
  grace: { usual: "15s", least: "0s" },
}

runProduct(options, (place, { down, period, grace }) => {
  const script = fileURLToPath(new URL("phoenix.exs", import.meta.url))
  launch("elixir", ["--erl", erlangFlags(place).join(" "), script, down, period, grace, ...place.addresses])
})
