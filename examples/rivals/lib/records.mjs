// A server has a record `{ user, device, epoch, status, at, isGoodbye }` for each device that has
// connected to it. A device's epoch grows with each connection, and of all servers' records the
// greatest epoch counts. So a device that moves causes no leave.

/** The highest status of her devices is a user's. One that is present outweighs one in doubt. */
const RANKS = ["offline", "doubt", "away", "online", "dnd"]

export const keyOf = ({ user, device }) => `${user}.${device}`

/** Returns, by user, the record that counts for each of her devices. */
export function newestByUser(records) {
  const users = []
  for (const record of records) {
    const devices = (users[record.user] ??= [])
    if (!(devices[record.device]?.epoch > record.epoch)) devices[record.device] = record
  }
  return users
}

export const statusOf = (devices) =>
  RANKS[devices.reduce((rank, { status }) => Math.max(rank, RANKS.indexOf(status)), 0)]
