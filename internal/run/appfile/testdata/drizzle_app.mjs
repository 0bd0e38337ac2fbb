// A program with Drizzle, and the table that `outlog init --for drizzle` prints.
//
// Arguments: the database, and the file with the table. Inserts two events by the ORM.
import { execFileSync } from "node:child_process";
import { copyFileSync, writeFileSync } from "node:fs";
import Database from "better-sqlite3";
import { drizzle } from "drizzle-orm/better-sqlite3";

const [, , database, definition] = process.argv;
copyFileSync(definition, "schema.mjs");
writeFileSync("drizzle.config.mjs", `export default { dialect: "sqlite", schema: "./schema.mjs", out: "./migrations", dbCredentials: { url: ${JSON.stringify(database)} } };`);
const kit = (command) => execFileSync("node", ["node_modules/drizzle-kit/bin.cjs", command, "--config", "drizzle.config.mjs"], { encoding: "utf8" });
kit("generate");
kit("migrate");
for (const [command, none] of [["generate", "No schema changes"], ["push", "No changes detected"]]) {
  const said = kit(command);
  if (!said.includes(none)) throw new Error(`${command}: ${said}`);
}

const { outbox } = await import(process.cwd() + "/schema.mjs");
drizzle(new Database(database)).transaction((tx) => {
  for (const n of [1, 2]) {
    tx.insert(outbox).values({ aggregateType: "order", aggregateId: "5", type: "OrderPlaced", payload: `{"n": ${n}}` }).run();
  }
});
