import { useState } from "react"
import { Button, View } from "react-native"

import { Friends } from "./Friends"
import { Presence } from "./Presence"
import { Table } from "./Table"

const PLAYERS = ["ann", "ben", "cho"]

export function App({ gateway = "ws://localhost:4000", backend = "http://localhost:8000" }) {
  const [user, setUser] = useState<string>()
  return (
    <View style={{ flex: 1, padding: 24, paddingTop: 72 }}>
      {user ? (
        <Presence url={gateway} token={() => fetch(`${backend}/token?as=${user}`)}>
          <Friends names={PLAYERS.filter((name) => name !== user)} />
          <Table />
          <Button title="Log out" onPress={() => setUser(undefined)} />
        </Presence>
      ) : (
        PLAYERS.map((name) => <Button key={name} title={`Log in as ${name}`} onPress={() => setUser(name)} />)
      )}
    </View>
  )
}
