// redis-om for Node.js, used as in its quick start. frameworks.py passes the server's URL.

import assert from "node:assert/strict";
import process from "node:process";
import { createClient } from "redis";
import { Repository, Schema } from "redis-om";

const FIELDS = {
  artist: { type: "string" },
  title: { type: "text", sortable: true },
  year: { type: "number", sortable: true },
  genres: { type: "string[]" },
  isLive: { type: "boolean" },
  released: { type: "date" },
  studio: { type: "point" },
};
const ALBUMS = [
  ["The Owls", "Running in the Night", 1999, ["rock", "folk"], false, 2.35],
  ["The Owls", "Nights Alive", 2004, ["rock"], true, 13.4],
  ["Marble", "Quiet Rooms", 2010, ["ambient"], false, 2.36],
];

assert.ok(process.argv[2], "the server's URL is missing");
const client = await createClient({ url: process.argv[2] }).connect();
for (const dataStructure of ["JSON", "HASH"]) {
  const albums = new Repository(new Schema(`album${dataStructure}`, FIELDS, { dataStructure }), client);
  await albums.createIndex();
  await albums.createIndex();
  for (const [artist, title, year, genres, isLive, longitude] of ALBUMS) {
    await albums.save({ artist, title, year, genres, isLive, released: new Date(`${year}-06-01`), studio: { longitude, latitude: 48.85 } });
  }
  const where = (field) => albums.search().where(field);
  for (const [search, years] of [
    [where("artist").equals("The Owls").and("year").greaterThan(2000), [2004]],
    [where("title").matches("night"), [1999, 2004]],
    [where("title").matchesExactly("quiet rooms"), [2010]],
    [where("title").matches("quiat", { fuzzyMatching: true, levenshteinDistance: 1 }), [2010]],
    [where("genres").containsOneOf("folk", "ambient"), [1999, 2010]],
    [where("isLive").true().or("artist").not.equals("The Owls"), [2004, 2010]],
    [where("released").before("2000-01-01"), [1999]],
    [where("studio").inRadius((circle) => circle.origin(2.35, 48.85).radius(5).kilometers), [1999, 2010]],
  ]) {
    const found = await search.sortAscending("year").return.all();
    assert.deepEqual(Array.from(found, (album) => album.year), years, `${dataStructure}: ${search.query}`);
  }
  assert.deepEqual([await albums.search().return.count(), (await albums.search().return.max("year")).year], [3, 2010]);
  await albums.dropIndex();
}
await client.quit();
