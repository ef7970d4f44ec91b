// Adds 1, 2, 3, … to the set `numbers` with ioredis, and prints each number that a replica has confirmed.
//
// Usage: node ioredis_writer.js HEARS_SWITCHES SENTINEL_PORT…
// HEARS_SWITCHES is `true` if the client subscribes to +switch-master.

const Redis = require("ioredis");

const [hearsSwitches, ...ports] = process.argv.slice(2);
const client = new Redis({
  sentinels: ports.map((port) => ({ host: "127.0.0.1", port: Number(port) })),
  name: "mymaster",
  connectTimeout: 1000,
  sentinelCommandTimeout: 1000,
  failoverDetector: hearsSwitches === "true",
});
client.on("error", (error) => console.error(error.message));

async function write() {
  for (let number = 1; ; number++) {
    try {
      const [[refused], [, replicas]] = await client.pipeline().sadd("numbers", number).wait(1, 200).exec();
      if (!refused && replicas >= 1) console.log(number);
    } catch (error) {
      console.error(error.message);
    }
  }
}

write();
