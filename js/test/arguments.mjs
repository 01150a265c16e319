// Makes calls for tests/integration/arguments, which sends one order in each line and reads the answer.

import { join } from "node:path"
import { createInterface } from "node:readline"

import { isClassDeclaration, isFunctionDeclaration, isIndexSignatureDeclaration } from "typescript/ast/is"
import { API, isUnionType } from "typescript/sync"

import * as clients from "../presence.js"
import * as kits from "../server/index.js"
import { AppState } from "./peer.mjs"

/** Return the calls that a declaration file has for applications: {call: [[parameter, its fields]]}. */
const callsIn = (file) => {
  const path = join(import.meta.dirname, "..", file)
  using compiler = new API()
  const program = compiler.createProgram([path], { strict: true, types: [] })
  const { checker } = program.getProject()
  const fieldsOf = (parameter) => {
    const type = checker.getNonNullableType(checker.getTypeAtLocation(parameter))
    const parts = isUnionType(type) ? type.getTypes() : [type]
    // An options object has only fields of our own, unlike a string, a list or a request.
    const fields = parts.flatMap((part) => checker.getPropertiesOfType(part))
    const isOptions = fields.every(({ declarations }) => declarations[0]?.resolve().getSourceFile().fileName === path)
    return isOptions ? [...new Set(fields.map(({ name }) => name))] : []
  }
  const calls = {}
  const add = (name, { parameters = [] }) => {
    if (parameters.length) calls[name] = parameters.map((parameter) => [parameter.name.text, fieldsOf(parameter)])
  }
  for (const statement of program.getSourceFile(path).statements) {
    const name = statement.name?.text
    if (isFunctionDeclaration(statement)) add(name, statement)
    // The classes that extend another are errors.
    else if (!(isClassDeclaration(statement) && statement.heritageClauses)) {
      const members = (statement.members ?? []).filter((member) => !isIndexSignatureDeclaration(member))
      for (const member of members) add(member.name ? `${name}.${member.name.text}` : name, member)
    }
  }
  return calls
}

const parts = { kit: callsIn("server.d.ts"), client: callsIn("presence.d.ts") }
const calls = { ...parts.kit, ...parts.client }
const SPECIAL = { $undefined: undefined, $handler: () => {}, $random: Math.random, $WebSocket: WebSocket, $fetch: fetch, $appState: new AppState(), $signal: new AbortController().signal }
const valueOf = (value) => (typeof value === "string" && value in SPECIAL ? SPECIAL[value] : value)

/** Return the arguments of a call. An options object is made of its fields, unless it is given itself. */
const argumentsOf = (name, given) => {
  const all = calls[name].map(([parameter, fields]) =>
    parameter in given ? valueOf(given[parameter]) : Object.fromEntries(fields.filter((field) => field in given).map((field) => [field, valueOf(given[field])])),
  )
  const isGiven = ([parameter, fields]) => [parameter, ...fields].some((key) => key in given)
  return all.slice(0, calls[name].findLastIndex(isGiven) + 1)
}

let objects = {}
const opened = []

const connected = async (...given) => {
  const client = clients.connect(...given)
  opened.push(client)
  await new Promise((resolve, reject) => client.onLink(({ state, reason }) => (state === "live" ? resolve() : reject(new Error(reason)))))
  return client
}

const resultOf = async (name, given) => {
  const [kind, method] = name.split(".")
  if (name === "Backend") return new kits.Backend(...given).token("alice", { join: ["a"] })
  if (name === "connect") return (await connected(...given)).user
  if (name in kits) return objects.Backend.token("alice", { users: [kits[name](...given)] })
  return method ? objects[kind][method](...given) : clients[name](...given)
}

const plain = async (result) => {
  if (result?.move) return (await result.ready).members.map(({ user }) => user)
  if (result?.ready) return [...(await result.ready).who().keys()]
  if (result?.onStatus) {
    await objects.Client.setStatus("online") // Its answer follows that of the `sub`.
    return [...result.users]
  }
  if (result?.all) return result.all()
  if (!result?.[Symbol.asyncIterator]) return result instanceof Map ? [...result] : result
  const events = []
  for await (const event of result) if (events.push(event) && ["snapshot", "status"].includes(event.type)) break
  return events
}

const orders = {
  signatures: () => {
    const each = (part, of) => Object.fromEntries(Object.entries(part).map(([name, parameters]) => [name, of(parameters)]))
    const flat = (parameters) => parameters.flat(2)
    const options = each(calls, (parameters) => parameters.flatMap(([name, fields]) => (fields.length ? name : [])))
    return { kit: each(parts.kit, flat), client: each(parts.client, flat), options }
  },
  async prepare(part, { $url, $key, $hook_key, $namespace, $token }) {
    if (part === "kit") return void (objects = { Backend: new kits.Backend($url, { key: $key, webhookKey: $hook_key, namespace: $namespace }) })
    const client = await connected($url, { token: $token })
    const [room, watch] = [client.join("c"), client.watch(["bob"])]
    await Promise.all([room.ready, client.activities.set("chess", {}), client.activities.set("game", {})])
    objects = { Client: client, Room: room, Watch: watch, Group: client.group("team"), Typing: room.typing, Activities: client.activities }
  },
  async call(name, given) {
    try {
      return { result: (await plain(await resultOf(name, argumentsOf(name, given)))) ?? null }
    } catch (error) {
      return { error: error.message }
    }
  },
  finish() {
    for (const client of opened.splice(0)) client.close()
  },
}

console.warn = () => {}
// A handler that is missing throws when its event comes, which harms only the application.
process.on("uncaughtException", (error) => {
  if (error.message !== "handler is not a function") throw error
})
for await (const line of createInterface({ input: process.stdin })) {
  const [order, ...given] = JSON.parse(line)
  console.log(JSON.stringify((await orders[order](...given)) ?? null))
}
process.exit()
