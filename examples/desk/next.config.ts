import { resolve } from "node:path"

import type { NextConfig } from "next"

// Only because presence-actors is a link into this repository.
export default { turbopack: { root: resolve("../..") } } satisfies NextConfig
