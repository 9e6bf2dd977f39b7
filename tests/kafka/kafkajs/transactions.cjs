// Aborts, commits and fences with kafkajs, and reads the result. Arguments: brokers, an empty topic with one partition,
// and a JSON list of commands that move the coordinator.

const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { argv } = require("node:process");
const { setTimeout } = require("node:timers/promises");
const { promisify } = require("node:util");
const { Kafka, logLevel } = require("kafkajs");

const [brokers, topic, moves] = argv.slice(2);
const kafka = new Kafka({ brokers: brokers.split(","), logLevel: logLevel.NOTHING });

async function connected(transactionalId = topic) {
  const producer = kafka.producer({ transactionalId, idempotent: true, maxInFlightRequests: 1 });
  await producer.connect();
  return producer;
}

/**
 * An open transaction with one record and one offset.
 * @param {import("kafkajs").Producer} producer
 * @param {string} value
 */
async function written(producer, value) {
  const transaction = await producer.transaction();
  await transaction.send({ topic, messages: [{ value }] });
  await transaction.sendOffsets({ consumerGroupId: topic, topics: [{ topic, partitions: [{ partition: 0, offset: value }] }] });
  return transaction;
}

/** @param {string} last */
async function readUpTo(last, groupId = `${topic}-reader`) {
  const consumer = kafka.consumer({ groupId });
  await consumer.subscribe({ topic, fromBeginning: true });
  /** @type {string[]} */
  const values = [];
  await new Promise((resolve, reject) => {
    /** @type {import("kafkajs").EachMessageHandler} */
    const eachMessage = async ({ message }) => {
      values.push(String(message.value));
      if (values.at(-1) === last) resolve(undefined);
    };
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  return values;
}

/**
 * kafkajs sends an EndTxn only once, so the new coordinator must take the first.
 * @param {import("kafkajs").Producer} producer
 */
async function commitAcrossMoves(producer) {
  for (const [program, ...rest] of JSON.parse(moves)) {
    const transaction = await written(producer, "6");
    await promisify(execFile)(program, rest);
    await setTimeout(2000);
    await transaction.commit();
  }
}

/**
 * kafkajs notices only one abort with each record, and takes a key of four zero bytes for an abort marker.
 * @param {import("kafkajs").Admin} admin
 */
async function readFromWithinAborts(admin) {
  const producers = await Promise.all(["a", "b", "c"].map((name) => connected(`${topic}-${name}`)));
  const open = [];
  for (const producer of producers) open.unshift(await written(producer, "7"));
  const offsets = [];
  for (const transaction of open) {
    const [{ baseOffset }] = await transaction.send({ topic, messages: [{ key: Buffer.alloc(4), value: "7" }] });
    offsets.push(String(baseOffset));
    await transaction.abort();
    await setTimeout(200);
  }
  await (await written(producers[2], "8")).commit();
  await (await written(producers[0], "9")).commit();
  const groupId = `${topic}-within`;
  await admin.setOffsets({ groupId, topic, partitions: [{ partition: 0, offset: offsets[0] }] });
  assert.deepEqual(await readUpTo("9", groupId), ["8", "9"]);
  await Promise.all(producers.map((it) => it.disconnect()));
}

async function main() {
  const [old, successor, admin] = [await connected(), await connected(), kafka.admin()];
  await (await written(old, "1")).abort();
  await (await written(old, "2")).commit();
  const fenced = await written(old, "3");
  await (await written(successor, "4")).commit();
  await assert.rejects(fenced.commit(), { type: "INVALID_PRODUCER_EPOCH" });
  // It begins once the one before is complete.
  await (await written(successor, "5")).abort();
  assert.deepEqual(await readUpTo("4"), ["2", "4"]);
  const [{ partitions }] = await admin.fetchOffsets({ groupId: topic, topics: [topic] });
  assert.equal(partitions[0].offset, "4");
  // Not for Kafka, which leaves it to the client to filter aborted records.
  if (moves !== "[]") await readFromWithinAborts(admin);
  await commitAcrossMoves(successor);
  await Promise.all([old, successor, admin].map((it) => it.disconnect()));
}

main();
