// Kysely migrates under an advisory lock, inspects the tables and runs queries.
const { Kysely, PostgresDialect, sql } = require("kysely");
const { jsonArrayFrom } = require("kysely/helpers/postgres");
const { Migrator, NO_MIGRATIONS } = require("kysely/migration");
const { Pool } = require("pg");

const migrations = {
  tables: {
    async up({ schema }) {
      await schema.createType("kind").asEnum(["cat", "dog"]).execute();
      await schema.createTable("owner").addColumn("id", "serial", (id) => id.primaryKey()).addColumn("name", "text").execute();
      const pets = schema.createTable("pet").addColumn("owner", "integer", (owner) => owner.references("owner.id"));
      await pets.addColumn("kind", sql`kind`, (kind) => kind.notNull()).execute();
    },
    async down({ schema }) {
      for (const table of ["pet", "owner"]) await schema.dropTable(table).execute();
      await schema.dropType("kind").execute();
    },
  },
};

async function main() {
  const db = new Kysely({ dialect: new PostgresDialect({ pool: new Pool() }) });
  const migrator = new Migrator({ db, provider: { getMigrations: async () => migrations } });
  console.log(JSON.stringify(await migrator.migrateToLatest()), JSON.stringify(await db.introspection.getTables()));
  const { id } = await db.insertInto("owner").values({ name: "one" }).returning("id").executeTakeFirstOrThrow();
  const merge = db.mergeInto("pet").using("owner", "owner.id", "pet.owner");
  console.log(await merge.whenNotMatched().thenInsertValues({ owner: id, kind: "dog" }).execute());
  const pets = (builder) => jsonArrayFrom(builder.selectFrom("pet").select("kind").whereRef("pet.owner", "=", "owner.id")).as("pets");
  console.log(JSON.stringify(await db.selectFrom("owner").selectAll().select(pets).execute()));
  console.log(JSON.stringify(await migrator.migrateTo(NO_MIGRATIONS)), await db.introspection.getTables());
  await db.destroy();
}

main();
