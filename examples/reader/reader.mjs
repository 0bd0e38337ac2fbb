// Prints the events of the stream OUTLOG_shop, and survives restarts and rebuilds of it.
//
//   npm install @nats-io/transport-node @nats-io/jetstream
//   NATS_URL=nats://127.0.0.1:4222 NATS_PASSWORD=TOKEN node reader.mjs
import { setTimeout as sleep } from "node:timers/promises";
import { AckPolicy, jetstream, jetstreamManager } from "@nats-io/jetstream";
import { connect } from "@nats-io/transport-node";

const stream = "OUTLOG_shop";
const durable = "node-reader";

const connection = await connect({
  servers: process.env.NATS_URL,
  user: "outlog",
  pass: process.env.NATS_PASSWORD,
  maxReconnectAttempts: -1,
});
const manager = await jetstreamManager(connection);

// Handles messages until none has come for five seconds. It first creates the durable consumer,
// because a rebuilt stream has lost it. An existing one keeps its position.
async function readUntilIdle() {
  await manager.consumers.add(stream, {
    durable_name: durable,
    ack_policy: AckPolicy.Explicit,
    max_ack_pending: 1, // This keeps the order when a message is delivered again.
  });
  const consumer = await jetstream(connection).consumers.get(stream, durable);

  for (;;) {
    const message = await consumer.next({ expires: 5000 });
    if (!message) return;

    // An event can come twice. A real handler stores ce-id together with its effect.
    console.log(message.headers.get("ce-id"), message.subject, message.string());
    message.ack();
  }
}

for (;;) {
  try {
    await readUntilIdle();
  } catch (error) {
    console.error(error.message);
    await sleep(1000);
  }
}
