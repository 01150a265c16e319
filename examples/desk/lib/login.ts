/** Stands in for your login: it believes the name in `?as=NAME`. */
export const agentNamed = (name: unknown) => (typeof name === "string" && /^[a-z]{1,20}$/.test(name) ? name : undefined)

export const caller = (request: Request) => agentNamed(new URL(request.url).searchParams.get("as"))
