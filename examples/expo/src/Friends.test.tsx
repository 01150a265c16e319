import { render, screen } from "@testing-library/react-native"
import { PresenceProvider } from "presence-actors/react"
import { FakeGateway } from "presence-actors/testing"

import { Friends } from "./Friends"

test("an unreachable friend has a question mark", async () => {
  const gateway = new FakeGateway()
  gateway.setStatus("ben", "unreachable")
  await render(<PresenceProvider {...gateway.options}><Friends names={["ben"]} /></PresenceProvider>)
  await screen.findByText("ben is unreachable?")
})
