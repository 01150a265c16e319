import { Avatar } from "@/components/People"
import { Shift } from "@/components/Shift"
import { viewOf } from "@/lib/desk"
import { agentNamed } from "@/lib/login"
import { gateways } from "@/lib/presence"

export default async function Page({ searchParams }: PageProps<"/">) {
  const me = agentNamed((await searchParams).as)
  if (!me) return <SignIn />
  // A client tries the gateways in order. Without a load balancer, this spreads the agents over them.
  const first = me.charCodeAt(0) % gateways.length
  return <Shift me={me} gateways={[...gateways.slice(first), ...gateways.slice(0, first)]} initial={viewOf(me)} />
}

function SignIn() {
  return (
    <main className="notice">
      <h1>Support desk</h1>
      <p>Each agent opens in a new tab. Take some tickets, and then close the tab.</p>
      {["alice", "bob", "carol"].map((agent) => (
        <a key={agent} className="person" href={`/?as=${agent}`} target="_blank"><Avatar agent={agent} /><b>{agent}</b></a>
      ))}
    </main>
  )
}
