import { useRoom } from "presence-actors/react"
import { useState } from "react"
import { Button, Text } from "react-native"

/** The table, whose oldest player is its host. */
export function Table() {
  const [isSeated, setSeated] = useState(false)
  const { users, view, error } = useRoom("table", { meta: isSeated ? {} : undefined })
  if (error) return <Text>{error.message}</Text>
  return (
    <>
      {[...users].map(([name, devices], seat) => (
        <Text key={name}>
          {name} {seat === 0 ? "hosts" : "plays"}
          {devices.every(({ status }) => status === "away") && " (away)"}
        </Text>
      ))}
      {view.quality !== "complete" && <Text>The table may have changed</Text>}
      <Button title={isSeated ? "Stand up" : "Sit down"} onPress={() => setSeated(!isSeated)} />
    </>
  )
}
