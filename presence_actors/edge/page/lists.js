// The lists of refusals, webhooks and triggers.

import { contact, may } from "./contact.js"
import { make } from "./elements.js"
import { Feed, pathOf } from "./feed.js"
import {
  card, code, empty, eventList, linkTo, loaded, needs, refusalLine, sinceWords, spellingHint, triggerLine, webhookLine,
} from "./parts.js"

const LINES_MAX = 100

const forbidden = (title, scope) => ({ title, draw: () => card("list", title, needs(scope)) })
const heading = (title, note) => [title, make("small", note)]

export function refusals(_place, signal) {
  if (!may("explain")) return forbidden("Refusals", "explain")
  const feed = new Feed(pathOf("refusals", { limit: LINES_MAX }), { signal })
  const none = ({ since }) => empty(`Nothing has been refused ${sinceWords(since)}.`,
    "When a gateway refuses a token, a permit, a room or an origin, this page says who asked, and why not.")
  const unseen = () => !contact.bearer.is_operator && make("p.faint.note",
    "Wrong origins and forged tokens belong to no namespace. They show with an operator's link, which ",
    code("presence console"), " prints where the service was started.")
  return {
    title: "Refusals",
    draw: () => card("list", heading("Refusals", "at all gateways of this zone, newest first"),
      loaded(feed, (data) => (data.refusals.length ? eventList("refusals", data.refusals.map(refusalLine)) : none(data))), unseen()),
  }
}

export function webhooks(_place, signal) {
  if (!may("explain")) return forbidden("Webhooks", "explain")
  const notable = new Feed(pathOf("webhooks", { limit: LINES_MAX / 2, notable: true }), { signal })
  const all = new Feed(pathOf("webhooks", { limit: LINES_MAX }), { signal })
  const none = ({ has_receiver: hasReceiver, since, unanswered }) => (hasReceiver || unanswered.length ?
    empty(`No webhook has been posted ${sinceWords(since)}.`, "One follows each change of a user's status, and each trigger that fires.") :
    empty("This zone posts no webhooks.", "Start the service with ", code("--webhook URL --webhook-key-file FILE"), "."))
  return {
    title: "Webhooks",
    draw: () => [
      notable.data?.webhooks.length > 0 &&
        card("findings", heading("Needs a look", "not accepted, or fired for a room where nobody was seen"), eventList("notable", notable.data.webhooks.map(webhookLine))),
      card("list", heading("Webhooks", "with your app's answers, newest first"), loaded(all, (data) =>
        (data.webhooks.length ? eventList("webhooks", data.webhooks.map(webhookLine)) : none(data)))),
    ],
  }
}

export function triggers(place, signal) {
  if (!(may("explain") || may("trigger"))) return forbidden("Triggers", "explain")
  const feed = new Feed(pathOf("triggers", { limit: LINES_MAX, page: place.page }), { signal, isList: true })
  const notable = may("explain") && new Feed(pathOf("triggers", { limit: LINES_MAX / 2, notable: true }), { signal, isList: true, everyMs: 5_000 })
  const none = () => empty(place.page ? "There are no more." : "No trigger is armed.", "Your backend sets one with ", code("when_gone"),
    ", to get a webhook once a user is certainly gone.")
  return {
    title: "Triggers",
    draw: () => [
      notable.data?.triggers.length > 0 && card("findings", heading("Needs a look", notable.data.next && `the first ${LINES_MAX / 2}`),
        eventList("notable", notable.data.triggers.map((one) => triggerLine(one, spellingHint())))),
      card("list", heading("Armed triggers", "in no order; a user's page has all of hers"), loaded(feed, (data) => [
        !data.complete && make("p.doubt", "Servers are out of contact, so some may be missing."),
        data.triggers.length ? eventList("triggers", data.triggers.map((one) => triggerLine(one))) : data.complete && none(),
        (data.next || place.page) && make("p.pager", place.page && linkTo({ view: "triggers" }, "First page"),
          data.next && linkTo({ view: "triggers", page: data.next }, "Next page")),
      ])),
    ],
  }
}
