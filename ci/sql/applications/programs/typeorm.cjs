// TypeORM creates tables from entities, finds nothing left to change, alters them and runs queries.
const { DataSource, EntitySchema } = require("typeorm");

function connect(extraColumns) {
  const tag = new EntitySchema({ name: "tag", columns: { id: { type: Number, primary: true, generated: true }, name: { type: "citext" } } });
  const note = new EntitySchema({
    name: "note",
    columns: {
      id: { type: "uuid", primary: true, generated: "uuid" },
      title: { type: String, length: 30, unique: true, comment: "Shown in lists" },
      state: { type: "enum", enum: ["open", "done"], default: "open" },
      data: { type: "jsonb", default: {} },
      created: { type: "timestamptz", createDate: true, select: false },
      ...extraColumns,
    },
    indices: [{ columns: ["state", "title"] }],
    checks: [{ expression: "length(title) > 1" }],
    relations: { tags: { target: "tag", type: "many-to-many", joinTable: true, cascade: true } },
  });
  return new DataSource({ type: "postgres", url: process.env.DATABASE_URL, entities: [tag, note], synchronize: true }).initialize();
}

async function main() {
  const first = await connect({});
  console.log((await first.driver.createSchemaBuilder().log()).upQueries);
  await first.getRepository("note").save({ title: "first", tags: [{ name: "Red" }] });
  await first.destroy();

  const state = { type: "enum", enum: ["open", "done", "lost"], default: "open" };
  const second = await connect({ state, sizes: { type: "int", array: true, nullable: true } });
  console.log((await second.driver.createSchemaBuilder().log()).upQueries);
  const notes = second.getRepository("note");
  await notes.upsert({ title: "first", state: "lost", sizes: [1] }, ["title"]);
  const [found, count] = await notes.findAndCount({ where: { tags: { name: "RED" } }, relations: { tags: true }, take: 5 });
  console.log(count, JSON.stringify(found.map((note) => ({ ...note, id: note.id.length }))));
  await second.dropDatabase();
  await second.destroy();
}

main();
