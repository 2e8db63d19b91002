// Sequelize creates and alters tables from models, inspects them and runs queries.
const { DataTypes, Op, Sequelize } = require("sequelize");

async function main() {
  const database = new Sequelize(process.env.DATABASE_URL, { logging: false, define: { timestamps: false } });
  const Team = database.define("team", { name: { type: DataTypes.STRING(40), unique: true } });
  const Player = database.define("player", {
    role: { type: DataTypes.ENUM("front", "back"), defaultValue: "back" },
    scores: DataTypes.ARRAY(DataTypes.INTEGER),
    profile: { type: DataTypes.JSONB, comment: "Free form" },
    ages: DataTypes.RANGE(DataTypes.INTEGER),
  });
  Team.hasMany(Player, { onDelete: "CASCADE" });
  await database.sync();
  await database.sync({ alter: true });
  const schema = database.getQueryInterface();
  console.log(await schema.describeTable("players"), (await schema.showIndex("teams")).map((index) => index.definition));
  console.log(await schema.getForeignKeyReferencesForTable("players"));

  const [team] = await Team.findOrCreate({ where: { name: "red" } });
  await Team.upsert({ id: team.id, name: "blue" });
  await database.transaction((transaction) =>
    Player.bulkCreate([{ teamId: team.id, scores: [1, 2], profile: { city: "a" }, ages: [10, 20] }, { role: "front" }], { transaction }),
  );
  const where = { "profile.city": "a", scores: { [Op.contains]: [2] }, ages: { [Op.contains]: 15 } };
  console.log(JSON.stringify(await Team.findAndCountAll({ include: { model: Player, where }, limit: 5 })));
  console.log(await Team.create({ name: "blue" }).catch((error) => [error.name, error.fields]));
  await schema.dropAllTables();
  await schema.dropAllEnums();
  console.log(await schema.showAllTables());
  await database.close();
}

main();
