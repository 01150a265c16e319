import { useNetInfo } from "@react-native-community/netinfo"
import { PresenceProvider, usePresence, type PresenceProviderProps } from "presence-actors/react"
import { useEffect, type PropsWithChildren } from "react"
import { AppState, View } from "react-native"

export function Presence({ children, ...options }: PresenceProviderProps) {
  return (
    <PresenceProvider device="mobile" appState={AppState} {...options}>
      <Phone>{children}</Phone>
    </PresenceProvider>
  )
}

function Phone({ children }: PropsWithChildren) {
  const { client } = usePresence()
  const { isConnected, type } = useNetInfo()
  useEffect(() => {
    if (isConnected) client?.wake()
  }, [client, isConnected, type])
  return <View style={{ flex: 1 }} onTouchStart={() => client?.noteActivity()}>{children}</View>
}
