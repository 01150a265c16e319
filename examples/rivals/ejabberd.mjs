#!/usr/bin/env node
// XMPP presence on a cluster of Debian's ejabberd, with no server code of ours. Shared rosters let
// the watchers see all users, and stream management (XEP-0198) gives a device its grace period.
//
// Erlang gives up a node that has been silent for about --tick. ejabberd then forgets that node's
// sessions, and tells no contact.
import { execFileSync } from "node:child_process"
import { existsSync, writeFileSync } from "node:fs"
import { join } from "node:path"
import { runProduct } from "./lib/adapter.mjs"
import { erlangFlags } from "./lib/erlang.mjs"
import { launch } from "./lib/programs.mjs"
import { DEVICE_PORT, WATCHER_PORT, onText, print } from "./lib/wire.mjs"
import { DOMAIN, PASSWORD, openXmpp } from "./lib/xmpp.mjs"

/** An experiment has no more live users. */
const USERS = 1_000
const SECONDS_TO_JOIN = 60

const SIGN_UP = `
  Host = <<"${DOMAIN}">>,
  Groups = [{<<"user">>, <<"watcher">>, ${USERS}}, {<<"watcher">>, <<"user">>, 1}],
  [mod_shared_roster:create_group(Host, Group, [{displayed_groups, [Seen]}]) || {Group, Seen, _} <- Groups],
  [begin
    Name = <<Group/binary, (integer_to_binary(Number))/binary>>,
    ok = ejabberd_auth:try_register(Name, Host, <<"${PASSWORD}">>),
    mod_shared_roster:add_user_to_group(Host, {Name, Host}, Group)
  end || {Group, _, Count} <- Groups, Number <- lists:seq(0, Count - 1)]`

/** Nodes join one by one, since each changes the schema. */
const joinAfter = (address) => `
  (fun Await() ->
    case rpc:call('rival@${address}', persistent_term, get, [has_joined, false]) of
      true -> ok = ejabberd_admin:join_cluster(<<"rival@${address}">>);
      _ -> timer:sleep(200), Await()
    end
  end)()`

runProduct({ tick: { usual: "60s", least: "4s" } }, serve, openXmpp)

function serve(place, { tick }) {
  const { site, addresses, graceMs } = place
  print({ start_s: SECONDS_TO_JOIN * addresses.length })
  const config = {
    hosts: [DOMAIN],
    loglevel: "warning",
    acme: { auto: false },
    s2s_access: "none",
    net_ticktime: Math.round(tick / 1_000),
    listen: [DEVICE_PORT, WATCHER_PORT].map((port) => ({ port, ip: addresses[site], module: "ejabberd_c2s", backlog: 1_024 })),
    modules: { mod_roster: {}, mod_shared_roster: {}, mod_stream_mgmt: { resume_timeout: Math.round(graceMs / 1_000) } },
  }
  writeFileSync("ejabberd.yml", JSON.stringify(config, null, 2))

  const setUp = existsSync("spool") ? "ok" : site === 0 ? SIGN_UP : joinAfter(addresses[site - 1])
  const code = `{ok, _} = application:ensure_all_started(ejabberd), ${setUp}, persistent_term:put(has_joined, true),
    io:format("~nejabberd ~s on OTP ~s is up~n", [ejabberd_option:version(), erlang:system_info(otp_release)]).`
  const files = execFileSync("dpkg", ["--listfiles", "ejabberd"], { encoding: "utf8" }).split("\n")
  const libraries = join(files.find((one) => one.endsWith("/ebin/ejabberd.app")), "../../..")
  const env = { ERL_LIBS: libraries, EJABBERD_CONFIG_PATH: "ejabberd.yml", EJABBERD_LOG_PATH: "ejabberd.log" }
  const flags = [...erlangFlags(place), "-noinput", "-mnesia", "dir", '"spool"', "-eval", code]

  onText(launch("erl", flags, { env, stdout: "pipe" }).stdout, (line) => {
    console.error(line)
    const [, name] = line.match(/^(ejabberd .*) is up$/) ?? []
    if (name) print({ ready: true, version: `${name}, with a tick time of ${config.net_ticktime} s` })
  })
}
