// The commands that edit each data type. Each replies null or 0, and changes nothing, if the key is no longer as it was shown.

/** @import { Datum } from "../../lib/text.js" */

/**
 * @typedef {object} DataType
 * @property {string[]} columns The cells of a row of `/v1/values`.
 * @property {string[]} inputs The arguments of `create` and `add`.
 * @property {(key: Datum, inputs: Datum[]) => Datum[]} create
 * @property {(key: Datum, inputs: Datum[]) => Datum[]} [add] Adds an element to an existing key.
 * @property {(key: Datum, row: Datum[], value: Datum) => Datum[]} [edit] Replaces the last cell, and keeps all TTLs.
 * @property {(key: Datum, row: Datum[]) => Datum[]} [remove]
 */

/** What `TYPE` reports for a JSON document. */
export const JSON_TYPE = "ReJSON-RL";

/** The arguments are an expected reply, the length of a read command, that command, and a write command. */
const GUARDED = `local last = 2 + ARGV[2]
if tostring(redis.call(unpack(ARGV, 3, last)) or 'missing ' .. ARGV[1]) ~= ARGV[1] then return nil end
return redis.call(unpack(ARGV, last + 1))`;

/** Runs `write` atomically if `read` replies `expected`. @param {Datum[]} read @param {Datum} expected @param {Datum[]} write */
const guarded = (read, expected, write) => ["EVAL", GUARDED, "1", read[1], expected, String(read.length), ...read, ...write];

/** @param {Datum[]} write */
const ifExists = (write) => guarded(["EXISTS", write[1]], "1", write);

/** The commands that an edit needs permission for. @param {Datum[]} command */
export function partsOf(command) {
  if (command[1] === LIST_REMOVE) return [command, ["LSET", command[3], "0", ""], ["LREM", command[3], "1", ""]];
  const end = 6 + Number(command[5]);
  return command[1] === GUARDED ? [["EVAL", "", "1", command[3]], command.slice(6, end), command.slice(end)] : [command];
}

/** A list has no command that removes by index, so the element is replaced with a unique marker first. */
const LIST_REMOVE = `redis.call('LREM', KEYS[1], 1, ARGV[3]) -- fails before any change if LREM is not permitted
if redis.call('LINDEX', KEYS[1], ARGV[1]) ~= ARGV[2] then return nil end
redis.call('LSET', KEYS[1], ARGV[1], ARGV[3])
return redis.call('LREM', KEYS[1], 1, ARGV[3])`;
const MARKER = crypto.getRandomValues(new Uint32Array(4)).join();

const JSON_DIGEST = "redis.sha1hex(redis.call('JSON.GET', KEYS[1]) or '')";
const JSON_REPLACE = `if ${JSON_DIGEST} ~= ARGV[1] then return nil end return redis.call('JSON.SET', KEYS[1], '$', ARGV[2], 'XX')`;

/**
 * For a value that is too large to send back for comparison.
 * @type {Record<string, {digest: (key: Datum) => Datum[], replace: (key: Datum, digest: Datum, value: Datum) => Datum[]}>}
 */
export const LARGE = {
  string: { digest: (key) => ["DIGEST", key], replace: (key, digest, value) => ["SET", key, value, "IFDEQ", digest, "KEEPTTL"] },
  [JSON_TYPE]: {
    digest: (key) => ["EVAL", `return ${JSON_DIGEST}`, "1", key],
    replace: (key, digest, value) => ["EVAL", JSON_REPLACE, "1", key, digest, value],
  },
};

/** @type {Record<string, DataType>} */
export const TYPES = {
  string: {
    columns: ["Value"],
    inputs: ["Value"],
    create: (key, [value]) => ["SET", key, value, "NX"],
    edit: (key, [old], value) => ["SET", key, value, "IFEQ", old, "KEEPTTL"],
  },
  hash: {
    columns: ["Field", "Value"],
    inputs: ["Field", "Value"],
    create: (key, pair) => ["HSETNX", key, ...pair],
    add: (key, pair) => ifExists(["HSETNX", key, ...pair]),
    edit: (key, [field, old], value) => guarded(["HGET", key, field], old, ["HSETEX", key, "KEEPTTL", "FIELDS", "1", field, value]),
    remove: (key, [field]) => ["HDEL", key, field],
  },
  list: {
    columns: ["Index", "Value"],
    inputs: ["Value"],
    create: (key, [value]) => ["RPUSH", key, value],
    add: (key, [value]) => ["RPUSHX", key, value],
    edit: (key, [index, old], value) => guarded(["LINDEX", key, index], old, ["LSET", key, index, value]),
    remove: (key, row) => ["EVAL", LIST_REMOVE, "1", key, ...row, MARKER],
  },
  set: {
    columns: ["Member"],
    inputs: ["Member"],
    create: (key, [member]) => ["SADD", key, member],
    add: (key, [member]) => ifExists(["SADD", key, member]),
    remove: (key, [member]) => ["SREM", key, member],
  },
  zset: {
    columns: ["Member", "Score"],
    inputs: ["Member", "Score"],
    create: (key, [member, score]) => ["ZADD", key, "NX", score, member],
    add: (key, [member, score]) => ifExists(["ZADD", key, "NX", score, member]),
    edit: (key, [member, old], score) => guarded(["ZSCORE", key, member], old, ["ZADD", key, "XX", "CH", score, member]),
    remove: (key, [member]) => ["ZREM", key, member],
  },
  stream: {
    columns: ["ID", "Fields"],
    inputs: ["Field", "Value"],
    create: (key, pair) => ["XADD", key, "*", ...pair],
    add: (key, pair) => ["XADD", key, "NOMKSTREAM", "*", ...pair],
    remove: (key, [id]) => ["XDEL", key, id],
  },
  [JSON_TYPE]: {
    columns: ["Value"],
    inputs: ["Value"],
    create: (key, [value]) => ["JSON.SET", key, "$", value, "NX"],
    edit: (key, [old], value) => guarded(["JSON.GET", key], old, ["JSON.SET", key, "$", value, "XX"]),
  },
};
