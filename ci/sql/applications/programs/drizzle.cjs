// drizzle-kit pushes a schema, finds nothing to change, and reads it back. Drizzle then queries it.
const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const { eq, relations, sql } = require("drizzle-orm");
const { drizzle } = require("drizzle-orm/node-postgres");

const SCHEMA = `
const { sql } = require("drizzle-orm");
const pg = require("drizzle-orm/pg-core");
exports.state = pg.pgEnum("state", ["draft", "public"]);
exports.users = pg.pgTable("users", {
  id: pg.integer().primaryKey().generatedAlwaysAsIdentity(),
  name: pg.varchar({ length: 20 }).notNull().unique(),
});
exports.posts = pg.pgTable(
  "posts",
  {
    id: pg.serial().primaryKey(),
    author: pg.integer().references(() => exports.users.id, { onDelete: "cascade" }),
    state: exports.state().default("draft"),
    tags: pg.text().array(),
  },
  (posts) => [
    pg.index("by_author").on(posts.author, posts.id.desc()),
    pg.check("positive", sql\`id > 0\`),
    pg.pgPolicy("published", { for: "select", using: sql\`state = 'public'\` }),
  ],
);
`;

function kit(...words) {
  const options = ["--dialect", "postgresql", "--url", process.env.DATABASE_URL];
  return execFileSync(`${process.env.NODE_PATH}/.bin/drizzle-kit`, [...words, ...options], { encoding: "utf8" });
}

async function main() {
  fs.symlinkSync(process.env.NODE_PATH, "node_modules");
  fs.writeFileSync("schema.js", SCHEMA);
  for (let round = 0; round < 2; round++) console.log(kit("push", "--schema", "schema.js").match(/Changes applied|No changes detected/)[0]);
  kit("pull", "--out", "pulled");
  console.log(fs.readFileSync("pulled/schema.ts", "utf8").split("\n").sort().join("\n"));

  const { users, posts } = require(`${process.cwd()}/schema.js`);
  const links = [
    relations(users, ({ many }) => ({ posts: many(posts) })),
    relations(posts, ({ one }) => ({ user: one(users, { fields: [posts.author], references: [users.id] }) })),
  ];
  const database = drizzle(process.env.DATABASE_URL, { schema: { users, posts, ...links } });
  await database.transaction(async (transaction) => {
    const [user] = await transaction.insert(users).values({ name: "one" }).returning();
    await transaction.insert(posts).values([{ author: user.id, tags: ["a"] }, { author: user.id, state: "public" }]);
  });
  await database.insert(users).values({ name: "one" }).onConflictDoUpdate({ target: users.name, set: { name: sql`excluded.name || '!'` } });
  console.log(JSON.stringify(await database.query.users.findMany({ with: { posts: { orderBy: posts.id } } })));
  console.log(await database.$count(posts, eq(posts.state, "public")));
  await database.$client.end();
}

main();
