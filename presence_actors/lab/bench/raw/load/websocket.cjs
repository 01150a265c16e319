// A minimal WebSocket client for JSON on loopback. All connections share one read buffer.
const net = require("node:net");

const TEXT = 1;
const CLOSE = 8;
const PING = 9;
const PONG = 10;
const READ_BUFFER = Buffer.allocUnsafe(65_536);
/** Source addresses, used in turn. With a single one, a storm would run out of ports. */
const ADDRESSES = 250;
let dialled = 0;

/** Returns a frame as a Latin-1 string. Its mask is zero, which leaves the payload as it is. */
function encode(opcode, payload) {
  const size = payload.length;
  const length = size < 126 ? [0x80 | size] : [0x80 | 126, size >> 8, size & 0xff];
  return String.fromCharCode(0x80 | opcode, ...length, 0, 0, 0, 0) + payload;
}

/** Calls `onOpen()`, `onMessage(message)` and `onLost(cause)` of its listener, until `close`. */
class Connection {
  constructor(port, listener) {
    this.listener = listener;
    this.isUpgraded = false;
    this.unread = null;
    this.socket = net.connect({
      host: "127.0.0.1",
      port,
      localAddress: `127.0.1.${1 + (dialled++ % ADDRESSES)}`,
      noDelay: true,
      onread: { buffer: READ_BUFFER, callback: (size) => this.read(size) },
    });
    this.socket.on("error", (error) => this.lose(error.code));
    this.socket.on("end", () => this.lose("closed"));
    const request = [
      "GET /ws HTTP/1.1",
      `Host: 127.0.0.1:${port}`,
      "Connection: Upgrade",
      "Upgrade: websocket",
      "Sec-WebSocket-Version: 13",
      "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
      "Sec-WebSocket-Protocol: presence.v1.json",
    ];
    this.socket.write(`${request.join("\r\n")}\r\n\r\n`);
  }

  send(...messages) {
    this.socket.write(messages.map((one) => encode(TEXT, JSON.stringify(one))).join(""), "latin1");
  }

  close() {
    this.listener = null;
    this.socket.destroy();
  }

  lose(cause) {
    const { listener } = this;
    this.close();
    listener?.onLost(cause);
  }

  read(size) {
    let data = READ_BUFFER.subarray(0, size);
    if (this.unread) data = Buffer.concat([this.unread, data]);
    let at = 0;
    while (this.listener && at < data.length) {
      const end = this.isUpgraded ? this.readFrame(data, at) : this.readUpgrade(data);
      if (end === at) break;
      at = end;
    }
    this.unread = at < data.length ? Buffer.from(data.subarray(at)) : null;
  }

  /** Returns the end of the HTTP response, or 0 if it is incomplete. */
  readUpgrade(data) {
    const end = data.indexOf("\r\n\r\n");
    if (end < 0) return 0;
    const status = data.toString("latin1", 0, end).split(" ", 2)[1];
    this.isUpgraded = status === "101";
    if (this.isUpgraded) this.listener.onOpen();
    else this.lose(`HTTP ${status}`);
    return end + 4;
  }

  /** Returns the end of the frame, or `at` if it is incomplete. */
  readFrame(data, at) {
    const short = data[at + 1];
    const start = at + (short === 127 ? 10 : short === 126 ? 4 : 2);
    if (start > data.length) return at;
    let end = start + short;
    if (short === 126) end = start + data.readUInt16BE(start - 2);
    if (short === 127) end = start + data.readUInt32BE(start - 4);
    if (end > data.length) return at;
    const opcode = data[at] & 0x0f;
    const payload = data.toString("latin1", start, end);
    if (opcode === TEXT) this.listener.onMessage(JSON.parse(payload));
    else if (opcode === PING) this.socket.write(encode(PONG, payload), "latin1");
    else if (opcode === CLOSE) this.lose(payload ? `close ${data.readUInt16BE(start)}` : "closed");
    return end;
  }
}

module.exports = { Connection };
