// A program with Prisma, and the model that `outlog init --for prisma` prints.
//
// Arguments: the database, and the file with the model. Inserts two events by the ORM.
// Everything runs in WebAssembly, so no engine has to be downloaded.
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";

const [, , database, definition] = process.argv;
const url = JSON.stringify("file:" + database);
writeFileSync("schema.prisma", `generator client {
  provider   = "prisma-client-js"
  engineType = "client"
  output     = "./client"
}
datasource db {
  provider = "sqlite"
  url      = ${url}
}
${readFileSync(definition)}`);
writeFileSync("prisma.config.mjs", `import { PrismaBetterSQLite3 } from "@prisma/adapter-better-sqlite3";
export default { experimental: { adapter: true }, engine: "js", schema: "schema.prisma", adapter: async () => new PrismaBetterSQLite3({ url: ${url} }) };`);
const prisma = (...command) =>
  execFileSync("node", ["node_modules/prisma/build/index.js", ...command], { encoding: "utf8", stdio: ["ignore", "pipe", "ignore"], env: { ...process.env, CHECKPOINT_DISABLE: "1" } });
prisma("db", "push");
const said = prisma("db", "push", "--skip-generate");
if (!said.includes("already in sync")) throw new Error(said);

const { default: { PrismaClient } } = await import(process.cwd() + "/client/index.js");
const { PrismaBetterSQLite3 } = await import("@prisma/adapter-better-sqlite3");
const db = new PrismaClient({ adapter: new PrismaBetterSQLite3({ url: "file:" + database }) });
await db.$transaction(async (tx) => {
  for (const n of [1, 2]) {
    await tx.outbox.create({ data: { aggregateType: "order", aggregateId: "5", type: "OrderPlaced", payload: `{"n": ${n}}` } });
  }
});
await db.$disconnect();
