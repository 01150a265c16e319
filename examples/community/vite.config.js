export default {
  // presence-actors is a link into this repository, and must use this app's copy of React.
  resolve: { dedupe: ["react"] },
  // The hooks' "use client" matters only to apps with server components.
  build: { rolldownOptions: { checks: { moduleLevelDirective: false } } },
}
