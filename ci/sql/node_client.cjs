// node-postgres against the server that the PG* variables name. protocol.py runs it.

const assert = require("node:assert/strict");
const { Pool } = require("pg");

async function main() {
  const pool = new Pool({ max: 4 });
  await pool.query("CREATE TABLE note (id serial PRIMARY KEY, body text UNIQUE, data jsonb, raw bytea, at timestamptz, done boolean)");
  const note = { body: "it's ü", data: { a: [1, null] }, raw: Buffer.from([0, 255]), at: new Date(1e12), done: false };
  const insert = "INSERT INTO note (body, data, raw, at, done) VALUES ($1, $2, $3, $4, $5) RETURNING *";
  assert.deepEqual((await pool.query(insert, Object.values(note))).rows, [{ id: 1, ...note }]);
  await assert.rejects(pool.query(insert, Object.values(note)), { code: "23505", constraint: "note_body_key" });
  const add = { name: "add", text: "INSERT INTO note (body) VALUES ($1)" };
  await Promise.all(Array.from({ length: 20 }, (_, index) => pool.query({ ...add, values: [index] })));
  assert.equal((await pool.query({ text: "SELECT * FROM note", rows: 8 })).rows.length, 21);
  const client = await pool.connect();
  await client.query("BEGIN");
  assert.equal((await client.query("DELETE FROM note WHERE body = ANY($1)", [["1", "2"]])).rowCount, 2);
  const [, count] = await client.query("ROLLBACK; SELECT count(*) FROM note");
  assert.deepEqual(count.rows, [{ count: "21" }]);
  client.release();
  await pool.end();
}

main();
