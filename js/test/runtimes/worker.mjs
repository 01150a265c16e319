// Runs the job in each request, on workerd.

import { run } from "./jobs.mjs"

export default { fetch: async (request) => new Response(await run(await request.json())) }
