import { useStatuses } from "presence-actors/react"
import { Text } from "react-native"

export function Friends({ names }: { names: string[] }) {
  const { statuses } = useStatuses(names)
  return [...statuses].map(([name, { status, certain }]) => (
    <Text key={name}>{name} is {status}{certain ? "" : "?"}</Text>
  ))
}
