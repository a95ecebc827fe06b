// Produces the lines of standard input with kafkajs, or consumes COUNT records and prints them.
//
// Usage: node client.js BROKERS TOPIC [COUNT]
"use strict";

const { readFileSync } = require("node:fs");
const process = require("node:process");
const { Kafka, logLevel } = require("kafkajs");

/**
 * @param {Kafka} kafka
 * @param {string} topic
 */
async function produce(kafka, topic) {
  const values = readFileSync(0, "utf8").trim().split("\n");
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic, messages: values.map((value) => ({ value })) });
  await producer.disconnect();
}

/**
 * Consumes in the group that has the topic's name. kafkajs commits after each batch.
 *
 * @param {Kafka} kafka
 * @param {string} topic
 * @param {number} count
 */
async function consume(kafka, topic, count) {
  const consumer = kafka.consumer({ groupId: topic });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });

  let received = 0;
  await new Promise((resolve, reject) => {
    /** @type {import("kafkajs").EachMessageHandler} */
    const eachMessage = async ({ message }) => {
      process.stdout.write(`${message.value}\n`);
      received += 1;
      if (received === count) resolve(undefined);
    };
    consumer.on(consumer.events.CRASH, ({ payload }) => {
      if (!payload.restart) reject(payload.error);
    });
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
}

const [brokers, topic, count] = process.argv.slice(2);
const kafka = new Kafka({ brokers: brokers.split(","), logLevel: logLevel.ERROR });
if (count === undefined) {
  produce(kafka, topic);
} else {
  consume(kafka, topic, Number(count));
}
