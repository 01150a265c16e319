module.exports = {
  preset: "jest-expo",
  transformIgnorePatterns: ["/node_modules/(?!\\.pnpm|@?react-native|@?expo|presence-actors)"],
}
